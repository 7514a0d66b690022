# promtool test rules deploy/monitoring/tests/*.yml
rule_files: [../rules/shields.yml]
tests:
  - name: ArqonShieldDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-shield", instance="a"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonShieldDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-shield, instance: a}
            exp_annotations:
              summary: Shield a cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonshielddown
  - name: ArqonShieldDown is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-shield", instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonShieldDown, eval_time: 15m, exp_alerts: []}

  - name: ArqonAllShieldsDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-shield", instance="a"}', values: 0x60}
      - {series: 'up{job="arqonbus-shield", instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonAllShieldsDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No Shield can be scraped
              runbook_url: docs/operating/runbook.md#arqonallshieldsdown
  - name: ArqonAllShieldsDown is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-shield", instance="a"}', values: 0x60}
      - {series: 'up{job="arqonbus-shield", instance="b"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonAllShieldsDown, eval_time: 12m, exp_alerts: []}

  - name: ArqonShieldCannotReachNodes fires
    interval: 1m
    input_series:
      - {series: 'arqon_shield_silent_brokers{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonShieldCannotReachNodes
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Shield a gets no response from some nodes
              runbook_url: docs/operating/runbook.md#arqonshieldcannotreachnodes
  - name: ArqonShieldCannotReachNodes is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_shield_silent_brokers{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonShieldCannotReachNodes, eval_time: 20m, exp_alerts: []}

  - name: ArqonShieldFull fires
    interval: 1m
    input_series:
      - {series: 'arqon_shield_refused_handshakes_total{instance="a", reason="full"}', values: 0+10x60}
    alert_rule_test:
      - alertname: ArqonShieldFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: full}
            exp_annotations:
              summary: Shield a rejects clients at its connection limit
              runbook_url: docs/operating/runbook.md#arqonshieldfull
  - name: ArqonShieldFull is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_shield_refused_handshakes_total{instance="a", reason="full"}', values: 7x60}
    alert_rule_test:
      - {alertname: ArqonShieldFull, eval_time: 20m, exp_alerts: []}

  - name: ArqonShieldSlow fires
    interval: 1m
    input_series:
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="0.016"}', values: 0+900x60}
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="8.192"}', values: 0+1000x60}
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="+Inf"}', values: 0+1000x60}
    alert_rule_test:
      - alertname: ArqonShieldSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The p99 request latency of Shield a exceeds 1 s
              runbook_url: docs/operating/runbook.md#arqonshieldslow
  - name: ArqonShieldSlow is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="0.016"}', values: 0+999x60}
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="8.192"}', values: 0+1000x60}
      - {series: 'arqon_shield_request_latency_seconds_bucket{instance="a", le="+Inf"}', values: 0+1000x60}
    alert_rule_test:
      - {alertname: ArqonShieldSlow, eval_time: 20m, exp_alerts: []}

  - name: ArqonShieldMemoryHigh fires
    interval: 1m
    input_series:
      - {series: 'arqon_shield_memory_bytes{instance="a"}', values: 2000000000x60}
    alert_rule_test:
      - alertname: ArqonShieldMemoryHigh
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Shield a is using too much memory
              runbook_url: docs/operating/runbook.md#arqonshieldmemoryhigh
  - name: ArqonShieldMemoryHigh is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_shield_memory_bytes{instance="a"}', values: 200000000x60}
    alert_rule_test:
      - {alertname: ArqonShieldMemoryHigh, eval_time: 25m, exp_alerts: []}

  - name: ArqonAllShieldsDown fires when the last Shield left the targets
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-shield", arqon_cluster="c", instance="a"}', values: 1x10 stale}
      - {series: 'up{job="arqonbus-shield", arqon_cluster="c", instance="b"}', values: 1x20 stale}
    alert_rule_test:
      - alertname: ArqonAllShieldsDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, arqon_cluster: c}
            exp_annotations:
              summary: No Shield can be scraped
              runbook_url: docs/operating/runbook.md#arqonallshieldsdown
      - {alertname: ArqonAllShieldsDown, eval_time: 19m, exp_alerts: []}
      - {alertname: ArqonAllShieldsDown, eval_time: 7h, exp_alerts: []}
