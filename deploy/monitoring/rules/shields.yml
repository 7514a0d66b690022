# Shields (WebSocket gateways).
groups:
  - name: arqonbus-shields
    rules:
      - alert: ArqonShieldDown
        expr: up{job="arqonbus-shield"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Shield {{ $labels.instance }} cannot be scraped
          runbook_url: docs/operating/runbook.md#arqonshielddown

      - alert: ArqonAllShieldsDown
        expr: |
          max by (arqon_cluster) (up{job="arqonbus-shield"} or 0 * max_over_time(up{job="arqonbus-shield"}[6h])) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No Shield can be scraped
          runbook_url: docs/operating/runbook.md#arqonallshieldsdown

      - alert: ArqonShieldCannotReachNodes
        expr: arqon_shield_silent_brokers > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Shield {{ $labels.instance }} gets no response from some nodes
          runbook_url: docs/operating/runbook.md#arqonshieldcannotreachnodes

      - alert: ArqonShieldFull
        expr: rate(arqon_shield_refused_handshakes_total{reason="full"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Shield {{ $labels.instance }} rejects clients at its connection limit
          runbook_url: docs/operating/runbook.md#arqonshieldfull

      - alert: ArqonShieldSlow
        expr: histogram_quantile(0.99, rate(arqon_shield_request_latency_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 request latency of Shield {{ $labels.instance }} exceeds 1 s
          runbook_url: docs/operating/runbook.md#arqonshieldslow

      # Set this to 80% of the memory that a Shield may use.
      - alert: ArqonShieldMemoryHigh
        expr: arqon_shield_memory_bytes > 1.5 * 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Shield {{ $labels.instance }} is using too much memory
          runbook_url: docs/operating/runbook.md#arqonshieldmemoryhigh
