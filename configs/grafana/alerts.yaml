# Prometheus alerting rules for zkd. Add this file to `rule_files` in prometheus.yml.
groups:
  - name: zkd
    rules:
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
