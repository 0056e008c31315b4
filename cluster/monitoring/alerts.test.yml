# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - name: a restart and client errors are quiet; a lasting outage and a failed disk are not
    interval: 1m
    input_series:
      - {series: 'up{job="ashlar", instance="a"}', values: 1x18 0 0 1x10 0x30}
      - {series: 'ashlar_cluster_health{job="ashlar"}', values: 0x60}
      - {series: 'ashlar_data_disks{condition="serving"}', values: 4x30 3x30}
      - {series: 'ashlar_data_disks{condition="out"}', values: 0x30 1x30}
      - {series: 'ashlar_s3_requests_total{status="404"}', values: 0+600x60}
      - {series: 'ashlar_s3_requests_total{status="503"}', values: 0x30 0+60x30}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="AshlarDiskFailed"}', value: 1}
          - {labels: '{alertname="AshlarNodeDown"}', value: 1}
          - {labels: '{alertname="AshlarServerErrors"}', value: 1}
  - name: a cluster fills up, loses its redundancy, and then its quorum
    interval: 1m
    input_series:
      - {series: 'up{job="ashlar"}', values: 1x140}
      - {series: 'ashlar_cluster_health{job="ashlar"}', values: 0x40 1x40 2x40}
      - {series: 'ashlar_cluster_fault_tolerance{domain="disk"}', values: 2x40 0x80}
      - {series: 'ashlar_cluster_fault_tolerance{domain="disk", job="one-disk"}', values: 0x120}
      - {series: ashlar_cluster_capacity_bytes, values: 100x120}
      - {series: ashlar_cluster_free_bytes, values: 20x40 10x80}
      - {series: ashlar_cluster_until_full_seconds, values: 9000000x40 86400x80}
      - {series: ashlar_disk_capacity_bytes, values: 100x120}
      - {series: ashlar_disk_free_bytes, values: 10x40 4x80}
      - {series: ashlar_bucket_quota_bytes, values: 100x120}
      - {series: ashlar_bucket_bytes, values: 80x40 95x80}
      - {series: ashlar_metadata_archive_age_seconds, values: 4x40 60+60x80}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 40m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 120m
        exp_samples:
          - {labels: '{alertname="AshlarBucketNearQuota"}', value: 1}
          - {labels: '{alertname="AshlarClusterCritical"}', value: 1}
          - {labels: '{alertname="AshlarClusterDegraded"}', value: 1}
          - {labels: '{alertname="AshlarDiskAlmostFull"}', value: 1}
          - {labels: '{alertname="AshlarFaultToleranceExhausted"}', value: 1}
          - {labels: '{alertname="AshlarFullSoon"}', value: 1}
          - {labels: '{alertname="AshlarMetadataArchiveStalled"}', value: 1}
          - {labels: '{alertname="AshlarSpaceLow"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 140m
        exp_samples:
          - {labels: '{alertname="AshlarNoClusterStatus"}', value: 1}
  - name: a short failure of a target is quiet; a lasting one is not; alerts about losses end
    interval: 1m
    input_series:
      - {series: 'ashlar_target_failing{account="a", target="t"}', values: 0x5 1x5 0x10 1x30 0x90}
      - {series: 'ashlar_target_lag_seconds{account="a", target="t"}', values: 0x5 0+60x5 0x10 0+60x30 0x90}
      - {series: 'ashlar_target_last_loss_timestamp_seconds{account="a", target="t"}', values: 0x44 2700x100}
      - {series: 'ashlar_notification_backlogs_discarded_total{instance="first"}', values: _x45 1x100}
      - {series: 'ashlar_notification_backlogs_discarded_total{instance="again"}', values: 0x44 1x100}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="AshlarNotificationsDiscarded"}', value: 2}
          - {labels: '{alertname="AshlarNotificationsLost"}', value: 1}
          - {labels: '{alertname="AshlarTargetFailing"}', value: 1}
          - {labels: '{alertname="AshlarTargetLagging"}', value: 1}
      - expr: ALERTS
        eval_time: 120m
        exp_samples: []
  - name: a restart of the other site and a passing conflict are quiet; lasting ones are not
    interval: 1m
    input_series:
      - {series: ashlar_site_failing_seconds, values: 0x4 0+60x4 0x10 0+60x29 0x10}
      - {series: ashlar_site_conflicts, values: 0x4 1x4 0x10 2x29 0x10}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="AshlarSiteConflicts"}', value: 1}
          - {labels: '{alertname="AshlarSiteFailing"}', value: 1}
      - expr: ALERTS
        eval_time: 55m
        exp_samples: []
