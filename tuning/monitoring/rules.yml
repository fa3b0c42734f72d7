# Alerts for Prometheus, for nodes that are scraped as the job `ringlane`. rules.test.yml has a case on each
# side of every threshold.
groups:
  - name: ringlane
    rules:
      - alert: RinglaneNodeDown
        expr: up{job="ringlane"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding on its admin port."

      - alert: RinglaneMemberDead
        expr: ringlane_cluster_members{state="dead"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} counts {{ $value }} of its cluster's members as dead."

      - alert: RinglaneQuorumFailures
        expr: increase(ringlane_cluster_quorum_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because too few replicas respond."

      - alert: RinglaneReplicationLag
        expr: ringlane_cluster_replication_lag_seconds > 10
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had a replica behind it for {{ $value | humanizeDuration }}."

      # Below one call a second the slowest hundredth is a single call of an operator. Calls are counted
      # against the bucket that ends at 5.12 ms, since a percentile between two ends would be a guess.
      - alert: RinglaneLatencyHigh
        expr: |
          1 - sum by (job, instance) (rate(ringlane_request_duration_seconds_bucket{le="0.00512"}[5m]))
            / (sum by (job, instance) (rate(ringlane_request_duration_seconds_count[5m])) > 1) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of {{ $labels.instance }} is over 5 ms: see its /slowlog."

      # Below one read a second the share says nothing.
      - alert: RinglaneHitRateLow
        expr: |
          rate(ringlane_get_hits_total[5m])
            / (rate(ringlane_get_hits_total[5m]) + rate(ringlane_get_misses_total[5m]) > 1) < 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a hit ratio of {{ $value | humanizePercentage }}."

      # Only a notice: a cache that evicts is meant to be full.
      - alert: RinglaneMemoryHigh
        expr: (ringlane_chunk_bytes + ringlane_index_bytes) / ringlane_memory_bytes_max > 0.9
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its --memory."

      - alert: RinglaneEvictionsHigh
        expr: rate(ringlane_evictions_total[5m]) * 3600 > ringlane_items
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} evicts more items in an hour than it holds."

      - alert: RinglaneDirtyItemsAging
        expr: ringlane_dirty_age_seconds > 10
        labels: {severity: warning}
        annotations:
          summary: "A write on {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for the database."

      - alert: RinglaneCertificateExpires
        expr: ringlane_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A TLS certificate of {{ $labels.instance }} is valid for less than 14 days."

      - alert: RinglaneWritesRefused
        expr: increase(ringlane_refused_writes_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes for lack of memory."

      - alert: RinglaneSnapshotFailing
        expr: ringlane_snapshot_failing == 1
        labels: {severity: critical}
        annotations:
          summary: "The last snapshot of {{ $labels.instance }} has failed."

      - alert: RinglaneSnapshotStuck
        expr: ringlane_snapshot_running_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: "A snapshot of {{ $labels.instance }} has been running for over an hour."

      - alert: RinglaneLogFailing
        expr: ringlane_log_failing == 1 or increase(ringlane_log_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The write-ahead log of {{ $labels.instance }} fails, or has just failed."

      - alert: RinglaneLogSlow
        expr: increase(ringlane_log_delays_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests on {{ $labels.instance }} keep waiting for the disk of its write-ahead log."

      - alert: RinglaneDataSetAside
        expr: ringlane_set_aside_bytes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs without stored data that it has set aside."

      # A fault at start-up precedes the first scrape, so its counter shows no increase. These alerts last an hour.
      - alert: RinglaneWarmRestartFailed
        expr: time() - (ringlane_last_fault_timestamp_seconds{kind="warm-restart"} > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not taken over all the memory of its last process."

      - alert: RinglaneDataDirectoryFailing
        expr: time() - (ringlane_last_fault_timestamp_seconds{kind="data-directory"} > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot remove or write files in its data directory."

      - alert: RinglaneFunctionsNotPersisted
        expr: time() - (ringlane_last_fault_timestamp_seconds{kind="functions"} > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not load or save its function libraries."

      - alert: RinglaneReplicaCannotStore
        expr: time() - (ringlane_last_fault_timestamp_seconds{kind="not-stored"} > 0) < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not store or pass on replicated writes."

      - alert: RinglaneDataLoss
        expr: time() - (ringlane_last_fault_timestamp_seconds{kind="data-loss"} > 0) < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that acknowledged writes may be lost."

      - alert: RinglaneClusterUnavailable
        expr: ringlane_state{state="unavailable"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports keys without a leader that serves."

      - alert: RinglaneNotInCluster
        expr: ringlane_state{state="forming"} == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not joined a cluster for 10 minutes."

      # This also covers a cluster with fewer members than --replicas.
      - alert: RinglaneDegraded
        expr: ringlane_state{state="degraded"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reported the state degraded for 15 minutes."

      - alert: RinglaneRebalancingSlow
        expr: ringlane_state{state="rebalancing"} == 1
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "The cluster of {{ $labels.instance }} has been rebalancing for an hour."

      - alert: RinglaneCopyStalled
        expr: ringlane_cluster_transfers > 0 and increase(ringlane_cluster_filled_bytes_total[5m]) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks keys, and receives none."

      - alert: RinglaneWritesUncertain
        expr: increase(ringlane_cluster_uncertain_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Writes through {{ $labels.instance }} have ended with an unknown outcome."

      - alert: RinglaneReplicationBacklog
        expr: increase(ringlane_cluster_busy_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because too much waits for other nodes."

      - alert: RinglaneTransactionsInDoubt
        expr: ringlane_cluster_transactions_in_doubt > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot learn the outcome of some transactions."

      - alert: RinglaneHintsDropped
        expr: |
          increase(ringlane_cluster_hints_dropped_for_room_total[5m]) > 0
            or increase(ringlane_cluster_hints_dropped_for_age_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped writes that it kept for an absent replica."

      # While all members have their data, they have all seen the deletions.
      - alert: RinglaneTombstonesDropped
        expr: |
          increase(ringlane_cluster_tombstones_dropped_total[5m]) > 0
            and on (job, instance) ringlane_state{state="healthy"} == 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has forgotten deletions that a replica may have missed."

      - alert: RinglaneClusterMessagesRefused
        expr: |
          increase(ringlane_cluster_malformed_total[5m]) > 0
            or increase(ringlane_cluster_versions_refused_total[5m]) > 0
            or increase(ringlane_cluster_link_bad_frames_total[5m]) > 0
            or increase(ringlane_cluster_link_messages_too_long_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops messages to or from other nodes."

      - alert: RinglaneBackingFailures
        expr: increase(ringlane_backing_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Requests on {{ $labels.instance }} fail because the sidecar or the database is down or slow."

      - alert: RinglaneFollowLagging
        expr: increase(ringlane_followed_lapses_total[1m]) > 0 or ringlane_followed_lag_seconds > 5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not hear of changes in PostgreSQL in time, and keeps dropping its rows."

      - alert: RinglaneFollowStaleRows
        expr: increase(ringlane_followed_stale_rows_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has served a row for longer than max-lag after PostgreSQL changed it."

      - alert: RinglaneFollowRetainsWal
        expr: ringlane_followed_retained_wal_bytes > 2 ^ 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The sidecar of {{ $labels.instance }} makes PostgreSQL retain {{ $value | humanize1024 }}B of WAL."

      - alert: RinglaneBackingRejects
        expr: increase(ringlane_dirty_rejected_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The database has refused writes of {{ $labels.instance }}: see the table of rejects."
