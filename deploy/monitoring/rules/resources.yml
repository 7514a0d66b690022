# Disks, certificates, open files and memory.
groups:
  - name: arqonbus-resources
    rules:
      - alert: ArqonDiskFull
        expr: arqon_disk_free_bytes / arqon_disk_reserve_bytes < 1.1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is down to its reserve
          runbook_url: docs/operating/runbook.md#arqondiskfull

      - alert: ArqonDiskFillingUp
        expr: predict_linear(arqon_disk_free_bytes[1h], 6 * 3600) - arqon_disk_reserve_bytes < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within six hours
          runbook_url: docs/operating/runbook.md#arqondiskfillingup

      - alert: ArqonDiskSlow
        expr: histogram_quantile(0.99, rate(arqon_log_flush_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 fsync latency of {{ $labels.instance }} exceeds 250 ms
          runbook_url: docs/operating/runbook.md#arqondiskslow

      - alert: ArqonDiskWriteFailed
        expr: max_over_time(arqon_log_poisoned[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A write or fsync has failed on {{ $labels.instance }}
          runbook_url: docs/operating/runbook.md#arqondiskwritefailed

      - alert: ArqonLogDamaged
        expr: arqon_log_damage > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} has corrupt data that it could not repair
          runbook_url: docs/operating/runbook.md#arqonlogdamaged

      # Each log tries once a minute.
      - alert: ArqonErasingBlocked
        expr: increase(arqon_log_erase_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot erase expired events from its disk
          runbook_url: docs/operating/runbook.md#arqonerasingblocked

      # A failed pass is retried within five minutes.
      - alert: ArqonCompactionFailing
        expr: increase(arqon_compaction_failures_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot compact a topic
          runbook_url: docs/operating/runbook.md#arqoncompactionfailing

      # A Shield without TLS reports 0.
      - alert: ArqonCertificateExpiresSoon
        expr: |
          (arqon_certificate_expiry_timestamp_seconds or arqon_shield_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires within 14 days
          runbook_url: docs/operating/runbook.md#arqoncertificateexpiressoon

      - alert: ArqonCertificateExpiring
        expr: |
          (arqon_certificate_expiry_timestamp_seconds or arqon_shield_certificate_expiry_timestamp_seconds > 0) - time() < 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires within 2 days, or has expired
          runbook_url: docs/operating/runbook.md#arqoncertificateexpiring

      - alert: ArqonOpenFilesHigh
        expr: process_open_fds{job="arqonbus-node"} / process_max_fds > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} uses over 90% of its open-file limit
          runbook_url: docs/operating/runbook.md#arqonopenfileshigh

      - alert: ArqonConnectionsHigh
        expr: arqon_connections / arqon_connections_max > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} uses over 90% of its client connections
          runbook_url: docs/operating/runbook.md#arqonconnectionshigh

      - alert: ArqonReplicaCapacityLow
        expr: arqon_replicas / arqon_replicas_max > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} holds over 90% of the replicas that it can
          runbook_url: docs/operating/runbook.md#arqonreplicacapacitylow

      # Set this to 80% of the memory that a node may use. Mapped log segments are not counted.
      - alert: ArqonNodeMemoryHigh
        expr: process_resident_memory_anon_bytes{job="arqonbus-node"} > 4 * 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is using too much memory
          runbook_url: docs/operating/runbook.md#arqonnodememoryhigh
