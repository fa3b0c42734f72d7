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

  - interval: 1m
    input_series:
      - {series: 'ringlane_refused_writes_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_refused_writes_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneWritesRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "bad refuses writes for lack of memory."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_snapshot_failing{instance="bad"}', values: 0 0 1x3}
      - {series: 'ringlane_snapshot_failing{instance="good"}', values: 1 1 0x3}
    alert_rule_test:
      - alertname: RinglaneSnapshotFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "The last snapshot of bad has failed."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_snapshot_running_seconds{instance="bad"}', values: 3601x5}
      - {series: 'ringlane_snapshot_running_seconds{instance="good"}', values: 3599x5}
    alert_rule_test:
      - alertname: RinglaneSnapshotStuck
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "A snapshot of bad has been running for over an hour."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_log_failing{instance="bad"}', values: 1x5}
      - {series: 'ringlane_log_failing{instance="good"}', values: 0x5}
    alert_rule_test:
      - alertname: RinglaneLogFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "The write-ahead log of bad fails, or has just failed."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_log_failures_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_log_failures_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneLogFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "The write-ahead log of bad fails, or has just failed."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_log_delays_total{instance="bad"}', values: 0+1x15}
      - {series: 'ringlane_log_delays_total{instance="good"}', values: 0 1x14}
    alert_rule_test:
      - alertname: RinglaneLogSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "Requests on bad keep waiting for the disk of its write-ahead log."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_set_aside_bytes{instance="bad"}', values: 1x5}
      - {series: 'ringlane_set_aside_bytes{instance="good"}', values: 0x5}
    alert_rule_test:
      - alertname: RinglaneDataSetAside
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "bad runs without stored data that it has set aside."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="bad",kind="warm-restart"}', values: 700x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="good",kind="warm-restart"}', values: 500x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="idle",kind="warm-restart"}', values: 0x70}
    alert_rule_test:
      - alertname: RinglaneWarmRestartFailed
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, kind: warm-restart}
            exp_annotations: {summary: "bad has not taken over all the memory of its last process."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="bad",kind="data-directory"}', values: 700x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="good",kind="data-directory"}', values: 500x70}
    alert_rule_test:
      - alertname: RinglaneDataDirectoryFailing
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, kind: data-directory}
            exp_annotations: {summary: "bad cannot remove or write files in its data directory."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="bad",kind="functions"}', values: 700x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="good",kind="functions"}', values: 500x70}
    alert_rule_test:
      - alertname: RinglaneFunctionsNotPersisted
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, kind: functions}
            exp_annotations: {summary: "bad could not load or save its function libraries."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="bad",kind="not-stored"}', values: 700x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="good",kind="not-stored"}', values: 500x70}
    alert_rule_test:
      - alertname: RinglaneReplicaCannotStore
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, kind: not-stored}
            exp_annotations: {summary: "bad could not store or pass on replicated writes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="bad",kind="data-loss"}', values: 700x70}
      - {series: 'ringlane_last_fault_timestamp_seconds{instance="good",kind="data-loss"}', values: 500x70}
    alert_rule_test:
      - alertname: RinglaneDataLoss
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, kind: data-loss}
            exp_annotations: {summary: "bad reports that acknowledged writes may be lost."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_state{instance="bad",state="unavailable"}', values: 0 1x1}
      - {series: 'ringlane_state{instance="good",state="unavailable"}', values: 0 0 1x0}
    alert_rule_test:
      - alertname: RinglaneClusterUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, state: unavailable}
            exp_annotations: {summary: "bad reports keys without a leader that serves."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_state{instance="bad",state="forming"}', values: 0 1x10}
      - {series: 'ringlane_state{instance="good",state="forming"}', values: 0 0 1x9}
    alert_rule_test:
      - alertname: RinglaneNotInCluster
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical, state: forming}
            exp_annotations: {summary: "bad has not joined a cluster for 10 minutes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_state{instance="bad",state="degraded"}', values: 0 1x15}
      - {series: 'ringlane_state{instance="good",state="degraded"}', values: 0 0 1x14}
    alert_rule_test:
      - alertname: RinglaneDegraded
        eval_time: 16m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, state: degraded}
            exp_annotations: {summary: "bad has reported the state degraded for 15 minutes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_state{instance="bad",state="rebalancing"}', values: 0 1x60}
      - {series: 'ringlane_state{instance="good",state="rebalancing"}', values: 0 0 1x59}
    alert_rule_test:
      - alertname: RinglaneRebalancingSlow
        eval_time: 61m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, state: rebalancing}
            exp_annotations: {summary: "The cluster of bad has been rebalancing for an hour."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_transfers{instance="bad"}', values: 1x10}
      - {series: 'ringlane_cluster_transfers{instance="good"}', values: 1x10}
      - {series: 'ringlane_cluster_filled_bytes_total{instance="bad"}', values: 9x10}
      - {series: 'ringlane_cluster_filled_bytes_total{instance="good"}', values: 9+1x10}
    alert_rule_test:
      - alertname: RinglaneCopyStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "bad lacks keys, and receives none."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_uncertain_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_uncertain_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneWritesUncertain
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "Writes through bad have ended with an unknown outcome."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_busy_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_busy_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneReplicationBacklog
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad refuses requests because too much waits for other nodes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_transactions_in_doubt{instance="bad"}', values: 1x5}
      - {series: 'ringlane_cluster_transactions_in_doubt{instance="good"}', values: 0 1x4}
    alert_rule_test:
      - alertname: RinglaneTransactionsInDoubt
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad cannot learn the outcome of some transactions."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_hints_dropped_for_room_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_hints_dropped_for_room_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneHintsDropped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad has dropped writes that it kept for an absent replica."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_hints_dropped_for_age_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_hints_dropped_for_age_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneHintsDropped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad has dropped writes that it kept for an absent replica."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_tombstones_dropped_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_tombstones_dropped_total{instance="good"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_state{instance="bad",state="healthy"}', values: 0x5}
      - {series: 'ringlane_state{instance="good",state="healthy"}', values: 1x5}
    alert_rule_test:
      - alertname: RinglaneTombstonesDropped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad has forgotten deletions that a replica may have missed."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_malformed_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_malformed_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneClusterMessagesRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad drops messages to or from other nodes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_versions_refused_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_versions_refused_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneClusterMessagesRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad drops messages to or from other nodes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_link_bad_frames_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_link_bad_frames_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneClusterMessagesRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad drops messages to or from other nodes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_cluster_link_messages_too_long_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_cluster_link_messages_too_long_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneClusterMessagesRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "bad drops messages to or from other nodes."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_backing_failures_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_backing_failures_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneBackingFailures
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "Requests on bad fail because the sidecar or the database is down or slow."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_dirty_rejected_total{instance="bad"}', values: 7 7 7 8 8 8}
      - {series: 'ringlane_dirty_rejected_total{instance="good"}', values: 7x5}
    alert_rule_test:
      - alertname: RinglaneBackingRejects
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "The database has refused writes of bad: see the table of rejects."}

  - interval: 30s
    input_series:
      - {series: 'ringlane_followed_lag_seconds{instance="bad"}', values: 6x10}
      - {series: 'ringlane_followed_lag_seconds{instance="good"}', values: 5x10}
      - {series: 'ringlane_followed_lapses_total{instance="lapsing"}', values: 0+1x10}
      - {series: 'ringlane_followed_lapses_total{instance="good"}', values: 7x8 8 8}
    alert_rule_test:
      - alertname: RinglaneFollowLagging
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: "bad does not hear of changes in PostgreSQL in time, and keeps dropping its rows."
          - exp_labels: {instance: lapsing, severity: critical}
            exp_annotations:
              summary: "lapsing does not hear of changes in PostgreSQL in time, and keeps dropping its rows."

  - interval: 1m
    input_series:
      - {series: 'ringlane_followed_retained_wal_bytes{instance="bad"}', values: 2147483648x11}
      - {series: 'ringlane_followed_retained_wal_bytes{instance="good"}', values: 1073741824x11}
    alert_rule_test:
      - alertname: RinglaneFollowRetainsWal
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: "The sidecar of bad makes PostgreSQL retain 2GiB of WAL."}

  - interval: 1m
    input_series:
      - {series: 'ringlane_followed_stale_rows_total{instance="bad"}', values: 0x5 1x14}
      - {series: 'ringlane_followed_stale_rows_total{instance="good"}', values: 0 1x19}
    alert_rule_test:
      - alertname: RinglaneFollowStaleRows
        eval_time: 18m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: "bad has served a row for longer than max-lag after PostgreSQL changed it."}
