# promtool test rules deploy/monitoring/tests/*.yml
rule_files: [../rules/resources.yml]
tests:
  - name: ArqonDiskFull fires
    interval: 1m
    input_series:
      - {series: 'arqon_disk_free_bytes{instance="a"}', values: 500000000x60}
      - {series: 'arqon_disk_reserve_bytes{instance="a"}', values: 500000000x60}
    alert_rule_test:
      - alertname: ArqonDiskFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: The disk of a is down to its reserve
              runbook_url: docs/operating/runbook.md#arqondiskfull
  - name: ArqonDiskFull is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_disk_free_bytes{instance="a"}', values: 50000000000x60}
      - {series: 'arqon_disk_reserve_bytes{instance="a"}', values: 500000000x60}
    alert_rule_test:
      - {alertname: ArqonDiskFull, eval_time: 12m, exp_alerts: []}

  - name: ArqonDiskFillingUp fires
    interval: 1m
    input_series:
      - {series: 'arqon_disk_free_bytes{instance="a"}', values: 50000000000-200000000x60}
      - {series: 'arqon_disk_reserve_bytes{instance="a"}', values: 500000000x60}
    alert_rule_test:
      - alertname: ArqonDiskFillingUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The disk of a will be full within six hours
              runbook_url: docs/operating/runbook.md#arqondiskfillingup
  - name: ArqonDiskFillingUp is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_disk_free_bytes{instance="a"}', values: 50000000000-1000000x60}
      - {series: 'arqon_disk_reserve_bytes{instance="a"}', values: 500000000x60}
    alert_rule_test:
      - {alertname: ArqonDiskFillingUp, eval_time: 40m, exp_alerts: []}

  - name: ArqonDiskSlow fires
    interval: 1m
    input_series:
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="0.01"}', values: 0+900x60}
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="1.0"}', values: 0+1000x60}
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="+Inf"}', values: 0+1000x60}
    alert_rule_test:
      - alertname: ArqonDiskSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The p99 fsync latency of a exceeds 250 ms
              runbook_url: docs/operating/runbook.md#arqondiskslow
  - name: ArqonDiskSlow is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="0.01"}', values: 0+999x60}
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="1.0"}', values: 0+1000x60}
      - {series: 'arqon_log_flush_seconds_bucket{instance="a", le="+Inf"}', values: 0+1000x60}
    alert_rule_test:
      - {alertname: ArqonDiskSlow, eval_time: 20m, exp_alerts: []}

  - name: ArqonDiskWriteFailed fires
    interval: 1m
    input_series:
      - {series: 'arqon_log_poisoned{instance="a"}', values: 0x2 1 0x60}
    alert_rule_test:
      - alertname: ArqonDiskWriteFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: A write or fsync has failed on a
              runbook_url: docs/operating/runbook.md#arqondiskwritefailed
  - name: ArqonDiskWriteFailed is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_log_poisoned{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonDiskWriteFailed, eval_time: 10m, exp_alerts: []}

  - name: ArqonLogDamaged fires
    interval: 1m
    input_series:
      - {series: 'arqon_log_damage{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonLogDamaged
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Node a has corrupt data that it could not repair
              runbook_url: docs/operating/runbook.md#arqonlogdamaged
  - name: ArqonLogDamaged is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_log_damage{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonLogDamaged, eval_time: 25m, exp_alerts: []}

  - name: ArqonErasingBlocked fires
    interval: 1m
    input_series:
      - {series: 'arqon_log_erase_failures_total{instance="a"}', values: 0+1x60}
    alert_rule_test:
      - alertname: ArqonErasingBlocked
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a cannot erase expired events from its disk
              runbook_url: docs/operating/runbook.md#arqonerasingblocked
  - name: ArqonErasingBlocked is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_log_erase_failures_total{instance="a"}', values: 0x22 1x37}
    alert_rule_test:
      - {alertname: ArqonErasingBlocked, eval_time: 25m, exp_alerts: []}

  - name: ArqonCompactionFailing fires
    interval: 1m
    input_series:
      - {series: 'arqon_compaction_failures_total{instance="a"}', values: 0+1x60}
    alert_rule_test:
      - alertname: ArqonCompactionFailing
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a cannot compact a topic
              runbook_url: docs/operating/runbook.md#arqoncompactionfailing
  - name: ArqonCompactionFailing is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_compaction_failures_total{instance="a"}', values: 0x22 1x37}
    alert_rule_test:
      - {alertname: ArqonCompactionFailing, eval_time: 25m, exp_alerts: []}

  - name: ArqonCertificateExpiresSoon fires
    interval: 1m
    input_series:
      - {series: 'arqon_certificate_expiry_timestamp_seconds{instance="a"}', values: 864000x60}
    alert_rule_test:
      - alertname: ArqonCertificateExpiresSoon
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The certificate of a expires within 14 days
              runbook_url: docs/operating/runbook.md#arqoncertificateexpiressoon
  - name: ArqonCertificateExpiresSoon is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_certificate_expiry_timestamp_seconds{instance="a"}', values: 1728000x60}
    alert_rule_test:
      - {alertname: ArqonCertificateExpiresSoon, eval_time: 15m, exp_alerts: []}
  - name: ArqonCertificateExpiresSoon is quiet for a Shield without TLS
    interval: 1m
    input_series:
      - {series: 'arqon_shield_certificate_expiry_timestamp_seconds{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonCertificateExpiresSoon, eval_time: 15m, exp_alerts: []}

  - name: ArqonCertificateExpiring fires
    interval: 1m
    input_series:
      - {series: 'arqon_shield_certificate_expiry_timestamp_seconds{instance="a"}', values: 86400x60}
    alert_rule_test:
      - alertname: ArqonCertificateExpiring
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: The certificate of a expires within 2 days, or has expired
              runbook_url: docs/operating/runbook.md#arqoncertificateexpiring
  - name: ArqonCertificateExpiring is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_shield_certificate_expiry_timestamp_seconds{instance="a"}', values: 864000x60}
    alert_rule_test:
      - {alertname: ArqonCertificateExpiring, eval_time: 15m, exp_alerts: []}
  - name: ArqonCertificateExpiring is quiet for a Shield without TLS
    interval: 1m
    input_series:
      - {series: 'arqon_shield_certificate_expiry_timestamp_seconds{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonCertificateExpiring, eval_time: 15m, exp_alerts: []}

  - name: ArqonOpenFilesHigh fires
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="arqonbus-node", instance="a"}', values: 1000x60}
      - {series: 'process_max_fds{job="arqonbus-node", instance="a"}', values: 1024x60}
    alert_rule_test:
      - alertname: ArqonOpenFilesHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-node, instance: a}
            exp_annotations:
              summary: Node a uses over 90% of its open-file limit
              runbook_url: docs/operating/runbook.md#arqonopenfileshigh
  - name: ArqonOpenFilesHigh is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="arqonbus-node", instance="a"}', values: 500x60}
      - {series: 'process_max_fds{job="arqonbus-node", instance="a"}', values: 1024x60}
    alert_rule_test:
      - {alertname: ArqonOpenFilesHigh, eval_time: 20m, exp_alerts: []}

  - name: ArqonConnectionsHigh fires
    interval: 1m
    input_series:
      - {series: 'arqon_connections{instance="a"}', values: 95x60}
      - {series: 'arqon_connections_max{instance="a"}', values: 100x60}
    alert_rule_test:
      - alertname: ArqonConnectionsHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a uses over 90% of its client connections
              runbook_url: docs/operating/runbook.md#arqonconnectionshigh
  - name: ArqonConnectionsHigh is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_connections{instance="a"}', values: 50x60}
      - {series: 'arqon_connections_max{instance="a"}', values: 100x60}
    alert_rule_test:
      - {alertname: ArqonConnectionsHigh, eval_time: 20m, exp_alerts: []}

  - name: ArqonReplicaCapacityLow fires
    interval: 1m
    input_series:
      - {series: 'arqon_replicas{instance="a"}', values: 160x60}
      - {series: 'arqon_replicas_max{instance="a"}', values: 168x60}
    alert_rule_test:
      - alertname: ArqonReplicaCapacityLow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a holds over 90% of the replicas that it can
              runbook_url: docs/operating/runbook.md#arqonreplicacapacitylow
  - name: ArqonReplicaCapacityLow is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_replicas{instance="a"}', values: 20x60}
      - {series: 'arqon_replicas_max{instance="a"}', values: 168x60}
    alert_rule_test:
      - {alertname: ArqonReplicaCapacityLow, eval_time: 25m, exp_alerts: []}

  - name: ArqonNodeMemoryHigh fires
    interval: 1m
    input_series:
      - {series: 'process_resident_memory_anon_bytes{job="arqonbus-node", instance="a"}', values: 5000000000x60}
    alert_rule_test:
      - alertname: ArqonNodeMemoryHigh
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-node, instance: a}
            exp_annotations:
              summary: Node a is using too much memory
              runbook_url: docs/operating/runbook.md#arqonnodememoryhigh
  - name: ArqonNodeMemoryHigh is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'process_resident_memory_anon_bytes{job="arqonbus-node", instance="a"}', values: 1000000000x60}
    alert_rule_test:
      - {alertname: ArqonNodeMemoryHigh, eval_time: 25m, exp_alerts: []}
