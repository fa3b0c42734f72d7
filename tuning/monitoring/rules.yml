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
