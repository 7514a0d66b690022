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

      - alert: ArqonOperatorStopUncommitted
        expr: max by (arqon_cluster, instance) (arqon_operator_stops_uncommitted) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} cannot commit an emergency stop
          runbook_url: docs/operating/runbook.md#arqonoperatorstopuncommitted
