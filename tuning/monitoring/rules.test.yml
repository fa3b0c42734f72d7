# promtool test rules rules.test.yml
#
# The node `bad` is just beyond each threshold and `good` just within it; `idle` has too few calls to judge.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="bad",job="ringlane"}', values: 0x5}
      - {series: 'up{instance="good",job="ringlane"}', values: 1 1 1 1 1 0}
    alert_rule_test:
      - alertname: RinglaneNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, job: ringlane}
            exp_annotations: {summary: "bad is not responding on its admin port."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_members{instance="bad",state="dead"}', values: 1x5}
      - {series: 'ringlane_cluster_members{instance="good",state="dead"}', values: 0x5}
    alert_rule_test:
      - alertname: RinglaneMemberDead
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, state: dead}
            exp_annotations: {summary: "bad counts 1 of its cluster's members as dead."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_quorum_failures_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_quorum_failures_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneQuorumFailures
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "bad refuses requests because too few replicas respond."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_replication_lag_seconds{instance="bad"}', values: 11x5}
      - {series: 'ringlane_cluster_replication_lag_seconds{instance="good"}', values: 9x5}
    alert_rule_test:
      - alertname: RinglaneReplicationLag
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad has had a replica behind it for 11s."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_request_duration_seconds_bucket{instance="bad",le="0.00512"}', values: 0+989x15}
      - {series: 'ringlane_request_duration_seconds_bucket{instance="good",le="0.00512"}', values: 0+991x15}
      - {series: 'ringlane_request_duration_seconds_count{instance="bad"}', values: 0+1000x15}
      - {series: 'ringlane_request_duration_seconds_count{instance="good"}', values: 0+1000x15}
      - {series: 'ringlane_request_duration_seconds_bucket{instance="idle",le="0.00512"}', values: 0x15}
      - {series: 'ringlane_request_duration_seconds_count{instance="idle"}', values: 0+1x15}
    alert_rule_test:
      - alertname: RinglaneLatencyHigh
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "The p99 of bad is over 5 ms: see its /slowlog."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_get_hits_total{instance="bad"}', values: 0+790x20}
      - {series: 'ringlane_get_hits_total{instance="good"}', values: 0+810x20}
      - {series: 'ringlane_get_misses_total{instance="bad"}', values: 0+210x20}
      - {series: 'ringlane_get_misses_total{instance="good"}', values: 0+190x20}
      - {series: 'ringlane_get_hits_total{instance="idle"}', values: 0x20}
      - {series: 'ringlane_get_misses_total{instance="idle"}', values: 0+1x20}
    alert_rule_test:
      - alertname: RinglaneHitRateLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad has a hit ratio of 79%."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_chunk_bytes{instance="bad"}', values: 86x15}
      - {series: 'ringlane_chunk_bytes{instance="good"}', values: 84x15}
      - {series: 'ringlane_index_bytes{instance="bad"}', values: 5x15}
      - {series: 'ringlane_index_bytes{instance="good"}', values: 5x15}
      - {series: 'ringlane_memory_bytes_max{instance="bad"}', values: 100x15}
      - {series: 'ringlane_memory_bytes_max{instance="good"}', values: 100x15}
    alert_rule_test:
      - alertname: RinglaneMemoryHigh
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: bad, severity: info}
            exp_annotations: {summary: "bad uses 91% of its --memory."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_evictions_total{instance="bad"}', values: 0+101x20}
      - {series: 'ringlane_evictions_total{instance="good"}', values: 0+99x20}
      - {series: 'ringlane_items{instance="bad"}', values: 6000x20}
      - {series: 'ringlane_items{instance="good"}', values: 6000x20}
    alert_rule_test:
      - alertname: RinglaneEvictionsHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad evicts more items in an hour than it holds."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_tls_certificate_expiry_timestamp_seconds{instance="bad"}', values: 1123200x5}
      - {series: 'ringlane_tls_certificate_expiry_timestamp_seconds{instance="good"}', values: 1296000x5}
    alert_rule_test:
      - alertname: RinglaneCertificateExpires
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "A TLS certificate of bad is valid for less than 14 days."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_dirty_age_seconds{instance="bad"}', values: 11x5}
      - {series: 'ringlane_dirty_age_seconds{instance="good"}', values: 9x5}
    alert_rule_test:
      - alertname: RinglaneDirtyItemsAging
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "A write on bad has waited 11s for the database."}
