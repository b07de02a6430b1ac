# Prometheus alerting rules for zkd. Add this file to `rule_files` in prometheus.yml.
# docs/operate/monitoring.md has the remedies.
groups:
  - name: zkd
    rules:
      # Covers targets that were zkd servers within the last day. If zkd has a job of its own, use
      # up{job="..."} == 0 instead.
      - alert: ZkdDown
        expr: up == 0 and on (job, instance) last_over_time(zkd_serving[1d])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} cannot be scraped
      - alert: ZkdNotServing
        expr: zkd_serving == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} is not serving clients
      # A restart does not end this wait, unlike most other outages.
      - alert: ZkdWaitingForVoters
        expr: zkd_waiting_for_voters == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} waits for voters that may have acknowledged writes; run zkd status there
      # The delay gives a member time to copy its leader's data.
      - alert: ZkdDataNotOk
        expr: zkd_data_state{state!="ok"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has the data state {{ $labels.state }} ({{ $labels.reason }})
      - alert: ZkdMemoryNearSoftLimit
        expr: process_resident_memory_bytes / zkd_memory_soft_limit_bytes > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its soft memory limit
      # A server purges to keep more than this free. Lower the threshold for volumes below 1 GB.
      - alert: ZkdDiskNearlyFull
        expr: zkd_disk_free_bytes < 128 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} is running out of space in {{ $labels.dir }}
      # Despite its name, quorum_size is the number of voters.
      - alert: ZkdFollowerMissing
        expr: synced_followers < quorum_size - 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            the leader {{ $labels.instance }} lacks a follower
      # The next three gauges exist only during the problem. The range bridges short recoveries.
      - alert: ZkdDiskStalled
        expr: max_over_time(server_disk_stalled[1m]) == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} reports that the disk of server {{ $labels.key }} is stalled
      - alert: ZkdServerUnreachable
        expr: max_over_time(server_unreachable[1m]) == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} reports that the leader cannot connect to server {{ $labels.key }}
      - alert: ZkdServerLagging
        expr: max_over_time(server_lagging[1m]) == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} reports that server {{ $labels.key }} is falling behind
      - alert: ZkdLeasesEnded
        expr: increase(lease_expired_count[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} disconnected clients because their leases ended
      # A rolling restart causes a few elections.
      - alert: ZkdFrequentElections
        expr: increase(looking_count[15m]) > 5
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} repeatedly loses its leader
      # The second part covers a mismatch at startup, before the first scrape.
      - alert: ZkdDigestMismatch
        expr: >-
          increase(digest_mismatches_count[1h]) > 0
          or (digest_mismatches_count > 0 unless digest_mismatches_count offset 1h)
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} found a digest mismatch
      - alert: ZkdSnapshotsFailing
        expr: increase(snapshot_error_count[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} failed to take a snapshot
      - alert: ZkdSlowFsync
        expr: histogram_quantile(0.99, rate(zkd_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} takes over 100 ms for more than 1 % of its fsyncs
      # Lower the threshold for certificates or CRLs that are renewed more often than monthly.
      - alert: ZkdTlsExpiresSoon
        expr: tls_expiry_seconds < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the {{ $labels.kind }} of {{ $labels.subject }} in {{ $labels.setting }}
            expires in {{ $value | humanizeDuration }}
      - alert: ZkdTlsExpired
        expr: tls_expiry_seconds <= 0
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }}: the {{ $labels.kind }} of {{ $labels.subject }} in {{ $labels.setting }}
            has expired; new connections and the next election may fail
