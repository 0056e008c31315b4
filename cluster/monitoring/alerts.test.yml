# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - name: a restart and client errors are quiet; a lasting outage and a failed disk are not
    interval: 1m
    input_series:
      - {series: 'up{job="ashlar", instance="a"}', values: 1x18 0 0 1x10 0x30}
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
