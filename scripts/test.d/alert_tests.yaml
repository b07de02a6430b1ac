# Unit tests of the alerting rules, for `promtool test rules`. Each rule must fire for the instance
# "bad" and for no other. alerts.py checks that a real server exports every input series.
rule_files:
  - ../../configs/grafana/alerts.yaml
tests:
  - interval: 1m
    input_series:
      - series: up{instance="bad"}
        values: 1x5 0x25
      - series: up{instance="good"}
        values: 1x19 0 1x10
      - series: zkd_serving{instance="bad"}
        values: 1x5 stale
      - series: zkd_serving{instance="good"}
        values: 1x30
      - series: up{instance="not-zkd"}
        values: 0x30
    alert_rule_test:
      - alertname: ZkdDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad"}
            exp_annotations:
              summary: "bad cannot be scraped"

  - interval: 1m
    input_series:
      - series: zkd_serving{instance="bad"}
        values: 0x30
      - series: zkd_serving{instance="good"}
        values: 1x19 0 1x10
    alert_rule_test:
      - alertname: ZkdNotServing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad"}
            exp_annotations:
              summary: "bad is not serving clients"

  - interval: 1m
    input_series:
      - series: zkd_waiting_for_voters{instance="bad"}
        values: 1x30
      - series: zkd_waiting_for_voters{instance="good"}
        values: 0x19 1 0x10
    alert_rule_test:
      - alertname: ZkdWaitingForVoters
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad"}
            exp_annotations:
              summary: "bad waits for voters that may have acknowledged writes; run zkd status there"

  - interval: 1m
    input_series:
      - series: zkd_data_state{instance="bad",state="conflict",reason="other-history"}
        values: 1x30
      - series: zkd_data_state{instance="good",state="ok"}
        values: 1x30
      - series: zkd_data_state{instance="repaired",state="incomplete"}
        values: _x18 1 1 1 stale
    alert_rule_test:
      - alertname: ZkdDataNotOk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad", state: "conflict", reason: "other-history"}
            exp_annotations:
              summary: "bad has the data state conflict (other-history)"

  - interval: 1m
    input_series:
      - series: process_resident_memory_bytes{instance="bad"}
        values: 860x30
      - series: process_resident_memory_bytes{instance="good"}
        values: 840x30
      - series: zkd_memory_soft_limit_bytes{instance="bad"}
        values: 1000x30
      - series: zkd_memory_soft_limit_bytes{instance="good"}
        values: 1000x30
    alert_rule_test:
      - alertname: ZkdMemoryNearSoftLimit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "bad uses 86% of its soft memory limit"

  - interval: 1m
    input_series:
      - series: zkd_disk_free_bytes{instance="bad", dir="dataLogDir"}
        values: 130000000x30
      - series: zkd_disk_free_bytes{instance="good", dir="dataLogDir"}
        values: 140000000x30
    alert_rule_test:
      - alertname: ZkdDiskNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad", dir: "dataLogDir"}
            exp_annotations:
              summary: "bad is running out of space in dataLogDir"

  - interval: 1m
    input_series:
      - series: synced_followers{instance="bad"}
        values: 3x30
      - series: synced_followers{instance="good"}
        values: 4x30
      - series: quorum_size{instance="bad"}
        values: 5x30
      - series: quorum_size{instance="good"}
        values: 5x30
    alert_rule_test:
      - alertname: ZkdFollowerMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "the leader bad lacks a follower"

  - interval: 1m
    input_series:
      - series: server_disk_stalled{instance="bad",key="2"}
        values: 1x30
      - series: server_disk_stalled{instance="good",key="2"}
        values: _x18 1 stale
    alert_rule_test:
      - alertname: ZkdDiskStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad", key: "2"}
            exp_annotations:
              summary: "bad reports that the disk of server 2 is stalled"

  - interval: 1m
    input_series:
      - series: server_unreachable{instance="bad",key="2"}
        values: 1x30
      - series: server_unreachable{instance="good",key="2"}
        values: _x18 1 stale
    alert_rule_test:
      - alertname: ZkdServerUnreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad", key: "2"}
            exp_annotations:
              summary: "bad reports that the leader cannot connect to server 2"

  - interval: 1m
    input_series:
      - series: server_lagging{instance="bad",key="2"}
        values: 1x30
      - series: server_lagging{instance="good",key="2"}
        values: _x18 1 stale
    alert_rule_test:
      - alertname: ZkdServerLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad", key: "2"}
            exp_annotations:
              summary: "bad reports that server 2 is falling behind"

  - interval: 1m
    input_series:
      - series: lease_expired_count{instance="bad"}
        values: 0x15 1x15
      - series: lease_expired_count{instance="good"}
        values: 0 3x15 0x15
    alert_rule_test:
      - alertname: ZkdLeasesEnded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "bad disconnected clients because their leases ended"

  - interval: 1m
    input_series:
      - series: looking_count{instance="bad"}
        values: 1+1x30
      - series: looking_count{instance="good"}
        values: 1x10 2 3 4x20
    alert_rule_test:
      - alertname: ZkdFrequentElections
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "bad repeatedly loses its leader"

  - interval: 1m
    input_series:
      - series: digest_mismatches_count{instance="bad"}
        values: 1x30
      - series: digest_mismatches_count{instance="good"}
        values: 0x30
    alert_rule_test:
      - alertname: ZkdDigestMismatch
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad"}
            exp_annotations:
              summary: "bad found a digest mismatch"

  - interval: 1m
    input_series:
      - series: digest_mismatches_count{instance="bad"}
        values: 1x70 2x20
      - series: digest_mismatches_count{instance="good"}
        values: 1x90
    alert_rule_test:
      - alertname: ZkdDigestMismatch
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad"}
            exp_annotations:
              summary: "bad found a digest mismatch"

  - interval: 1m
    input_series:
      - series: snapshot_error_count{instance="bad"}
        values: 0x15 1+1x15
      - series: snapshot_error_count{instance="good"}
        values: 0 2x30
    alert_rule_test:
      - alertname: ZkdSnapshotsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "bad failed to take a snapshot"

  - interval: 1m
    input_series:
      - series: zkd_fsync_seconds_bucket{instance="bad",le="0.1"}
        values: 0+980x30
      - series: zkd_fsync_seconds_bucket{instance="good",le="0.1"}
        values: 0+995x30
      - series: zkd_fsync_seconds_bucket{instance="bad",le="1"}
        values: 0+1000x30
      - series: zkd_fsync_seconds_bucket{instance="good",le="1"}
        values: 0+1000x30
      - series: zkd_fsync_seconds_bucket{instance="bad",le="+Inf"}
        values: 0+1000x30
      - series: zkd_fsync_seconds_bucket{instance="good",le="+Inf"}
        values: 0+1000x30
    alert_rule_test:
      - alertname: ZkdSlowFsync
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad"}
            exp_annotations:
              summary: "bad takes over 100 ms for more than 1 % of its fsyncs"

  - interval: 1m
    input_series:
      - series: tls_expiry_seconds{instance="bad",kind="certificate",subject="CN=a",setting="ssl.keyStore"}
        values: 1123200x30
      - series: tls_expiry_seconds{instance="good",kind="certificate",subject="CN=a",setting="ssl.keyStore"}
        values: 1296000x30
    alert_rule_test:
      - alertname: ZkdTlsExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "bad", kind: "certificate", subject: "CN=a", setting: "ssl.keyStore"}
            exp_annotations:
              summary: "bad: the certificate of CN=a in ssl.keyStore expires in 13d 0h 0m 0s"

  - interval: 1m
    input_series:
      - series: tls_expiry_seconds{instance="bad",kind="certificate",subject="CN=a",setting="ssl.keyStore"}
        values: 0x30
      - series: tls_expiry_seconds{instance="good",kind="certificate",subject="CN=a",setting="ssl.keyStore"}
        values: 60x30
    alert_rule_test:
      - alertname: ZkdTlsExpired
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "bad", kind: "certificate", subject: "CN=a", setting: "ssl.keyStore"}
            exp_annotations:
              summary: "bad: the certificate of CN=a in ssl.keyStore has expired; new connections and the next election may fail"
