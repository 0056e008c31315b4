# Prometheus rules for a scrape job named "ashlar" on the admin port of every node.
groups:
  - name: ashlar
    rules:
      - alert: AshlarNodeDown
        expr: up{job="ashlar"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Start it before its disks are declared dead."
      - alert: AshlarObjectsLost
        expr: ashlar_durability_lost_objects > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} objects are lost. List them with `ashlar cluster lost`."
      - alert: AshlarObjectsUnreachable
        expr: max by (job) (ashlar_cluster_fault_tolerance{domain="disk"}) < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Objects may be unreachable. Bring back the disks and nodes that `ashlar status` lists, and keep their contents."
      - alert: AshlarNoRedundancy
        expr: ashlar_durability_objects{domain="disk", margin="0"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} objects would not survive a disk failure. Run `ashlar status`."
      - alert: AshlarDiskFailed
        expr: ashlar_data_disks{condition=~"out|suspect"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a failed disk. Find it with `ashlar status`, which gives the remedy."
      - alert: AshlarMetadataDiskFull
        expr: ashlar_raft_short_of_room > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The metadata disk of {{ $labels.instance }} is almost full. Free space or add a metadata node."
      - alert: AshlarReplicaDamaged
        expr: ashlar_raft_damaged > 0 or ashlar_raft_state_disputed > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "A metadata replica on {{ $labels.instance }} is not recovering. Run `ashlar meta verify`."
      - alert: AshlarNodeCloned
        expr: ashlar_raft_outdated_node > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs from a clone or an old disk image. Stop the copy."
      - alert: AshlarRepairStalled
        expr: ashlar_repair_waiting_extents > 0 or ashlar_scrub_damaged_shards > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "Repairs on {{ $labels.instance }} are not finishing. Run `ashlar job ls`."
      - alert: AshlarScrubOverdue
        expr: ashlar_scrub_verified_age_seconds > 28 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A disk of {{ $labels.instance }} has not been verified for two default scrub cycles. Run `ashlar job ls`."
      - alert: AshlarServerErrors
        expr: sum by (job) (rate(ashlar_s3_requests_total{status=~"50[0347]"}[5m])) / sum by (job) (rate(ashlar_s3_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 5% of S3 requests fail or are throttled. Run `ashlar status` and `ashlar account usage`."
      - alert: AshlarGatewayOverloaded
        expr: rate(ashlar_s3_shed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests for lack of memory. Raise s3.memory_bytes or add a gateway."
      - alert: AshlarJobPaused
        expr: max by (job, kind) (ashlar_work_paused) > 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} job has been paused for a day. Resume it with `ashlar job resume`."
      - alert: AshlarAuditEventsDropped
        expr: increase(ashlar_audit_log_dropped_total[10m]) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log. Check permissions and free space."
      - alert: AshlarClusterDegraded
        expr: max by (job) (ashlar_cluster_health) >= 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has less redundancy than configured, or another problem. Run `ashlar status`."
      - alert: AshlarClusterCritical
        expr: max by (job) (ashlar_cluster_health) == 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Some requests fail, or data is lost. Run `ashlar status`."
      - alert: AshlarNoClusterStatus
        expr: max by (job) (up{job="ashlar"}) unless max by (job) (ashlar_cluster_health)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No node reports as the root leader, so the metadata may have no quorum. Run `ashlar status`."
      - alert: AshlarFaultToleranceExhausted
        expr: min by (job) (ashlar_cluster_fault_tolerance{domain="disk"}) < 1 and max by (job) (max_over_time(ashlar_cluster_fault_tolerance{domain="disk"}[7d])) >= 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The cluster no longer tolerates a disk failure. Run `ashlar status`."
      - alert: AshlarSpaceLow
        expr: min by (job) (ashlar_cluster_free_bytes / ashlar_cluster_capacity_bytes) < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Less than 15% of the disk space is free. Run `ashlar disk add`, or delete objects in buckets without a history."
      - alert: AshlarDiskAlmostFull
        expr: min by (job, node, disk) (ashlar_disk_free_bytes / ashlar_disk_capacity_bytes) < 0.05
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Disk {{ $labels.disk }} of {{ $labels.node }} is too full to take part in rebuilds. Run `ashlar disk add`, or delete objects in buckets without a history."
      - alert: AshlarFullSoon
        expr: min by (job) (ashlar_cluster_until_full_seconds) < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At the current rate the disks are full in {{ $value | humanizeDuration }}. Run `ashlar disk add`, or delete objects in buckets without a history."
      - alert: AshlarBucketNearQuota
        expr: max by (job, bucket) (ashlar_bucket_bytes / ashlar_bucket_quota_bytes) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Bucket {{ $labels.bucket }} uses over 90% of its quota. Run `ashlar bucket quota`, or delete objects unless a history keeps them."
      - alert: AshlarMetadataArchiveStalled
        expr: ashlar_metadata_archive_age_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The metadata archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind. Check the data disks with `ashlar status`."
      - alert: AshlarTargetFailing
        expr: max by (job, account, target) (ashlar_target_failing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Deliveries to the target {{ $labels.target }} of {{ $labels.account }} fail. Find the error with `ashlar target ls --all`."
      - alert: AshlarTargetLagging
        expr: max by (job, account, target) (ashlar_target_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The target {{ $labels.target }} of {{ $labels.account }} is {{ $value | humanizeDuration }} behind. Check that its receiver keeps up."
      # A loss is also reported while the other site is unreachable. The delay allows for its restart.
      - alert: AshlarNotificationsLost
        expr: time() - (max by (job, account, target) (ashlar_target_last_loss_timestamp_seconds) > 0) < 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The target {{ $labels.target }} of {{ $labels.account }} lost events in the last hour. Run `ashlar target ls --all`, and reconcile the receiver with a listing."
      # The second term covers the first increment, at which the counter appears.
      - alert: AshlarNotificationsDiscarded
        expr: >-
          increase(ashlar_notification_backlogs_discarded_total[15m]) > 0
          or (ashlar_notification_backlogs_discarded_total > 0 unless last_over_time(ashlar_notification_backlogs_discarded_total[1h] offset 15m))
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} discarded the undelivered events of a deleted bucket or a removed target. Check that the removal was intended."
      - alert: AshlarSiteFailing
        expr: max by (job) (ashlar_site_failing_seconds) > 300
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "The configuration has not been copied between the sites for {{ $value | humanizeDuration }}. Run `ashlar site status`."
      - alert: AshlarSiteConflicts
        expr: max by (job) (ashlar_site_conflicts) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} buckets are not replicated between the sites. Run `ashlar site status`."
