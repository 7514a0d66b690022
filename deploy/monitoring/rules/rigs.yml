groups:
  # Every replica reports a rig, so these alerts survive a lost quorum. The first two have no `for`, because hardware
  # may be on.
  - name: arqonbus-rigs
    rules:
      - alert: ArqonRigPulseOpen
        expr: max by (arqon_cluster, tenant, topic) (arqon_rig_open_pulses) > 0
        labels: {severity: critical}
        annotations:
          summary: The hardware of {{ $labels.tenant }}/{{ $labels.topic }} may be on, because a pulse is open
          runbook_url: docs/operating/runbook.md#arqonrigpulseopen

      - alert: ArqonRigSilenceFailed
        expr: max by (arqon_cluster, tenant, topic) (arqon_rig_silence_failed) > 0
        labels: {severity: critical}
        annotations:
          summary: A gateway could not switch off the hardware of {{ $labels.tenant }}/{{ $labels.topic }}
          runbook_url: docs/operating/runbook.md#arqonrigsilencefailed

      - alert: ArqonRigJobNotIdempotent
        expr: max by (arqon_cluster, tenant, topic) (arqon_rig_non_idempotent_jobs) > 0
        labels: {severity: warning}
        annotations:
          summary: A client's retry could fire {{ $labels.tenant }}/{{ $labels.topic }} twice
          runbook_url: docs/operating/runbook.md#arqonrigjobnotidempotent

      - alert: ArqonOperatorStopUncommitted
        expr: max by (arqon_cluster, instance) (arqon_operator_stops_uncommitted) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} cannot commit an emergency stop
          runbook_url: docs/operating/runbook.md#arqonoperatorstopuncommitted

      - alert: ArqonOperatorStopped
        expr: max by (arqon_cluster, tenant, operator_type) (arqon_operator_stopped{kind="emergency"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Worker type {{ $labels.tenant }}/{{ $labels.operator_type }} is under an emergency stop
          runbook_url: docs/operating/runbook.md#arqonoperatorstopped

      - alert: ArqonRigBudgetNearlySpent
        expr: max by (arqon_cluster, tenant, topic, unit) (arqon_rig_budget_spent / arqon_rig_budget_limit) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.tenant }}/{{ $labels.topic }} has spent over 90% of its {{ $labels.unit }}
          runbook_url: docs/operating/runbook.md#arqonrigbudgetnearlyspent
