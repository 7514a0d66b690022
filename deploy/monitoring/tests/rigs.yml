rule_files: [../rules/rigs.yml]
evaluation_interval: 15s

tests:
  - name: ArqonRigPulseOpen fires once while any replica reports it
    interval: 15s
    input_series:
      - {series: 'arqon_rig_open_pulses{instance="bus1", tenant="lab", topic="nvm.jobs"}', values: 0 1 stale}
      - {series: 'arqon_rig_open_pulses{instance="bus2", tenant="lab", topic="nvm.jobs"}', values: 0 1x4 0x4}
      - {series: 'arqon_rig_open_pulses{instance="bus3", tenant="lab", topic="nvm.jobs"}', values: 0x10}
    alert_rule_test:
      - alertname: ArqonRigPulseOpen
        eval_time: 15s
        exp_alerts:
          - exp_labels: {severity: critical, tenant: lab, topic: nvm.jobs}
            exp_annotations:
              summary: The hardware of lab/nvm.jobs may be on, because a pulse is open
              runbook_url: docs/operating/runbook.md#arqonrigpulseopen
      - alertname: ArqonRigPulseOpen
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: lab, topic: nvm.jobs}
            exp_annotations:
              summary: The hardware of lab/nvm.jobs may be on, because a pulse is open
              runbook_url: docs/operating/runbook.md#arqonrigpulseopen
      - {alertname: ArqonRigPulseOpen, eval_time: 2m, exp_alerts: []}

  - name: ArqonRigSilenceFailed fires once while any replica reports it
    interval: 15s
    input_series:
      - {series: 'arqon_rig_silence_failed{instance="bus1", tenant="lab", topic="nvm.jobs"}', values: 0 1 stale}
      - {series: 'arqon_rig_silence_failed{instance="bus2", tenant="lab", topic="nvm.jobs"}', values: 0 1x4 0x4}
      - {series: 'arqon_rig_silence_failed{instance="bus3", tenant="lab", topic="nvm.jobs"}', values: 0x10}
    alert_rule_test:
      - alertname: ArqonRigSilenceFailed
        eval_time: 15s
        exp_alerts:
          - exp_labels: {severity: critical, tenant: lab, topic: nvm.jobs}
            exp_annotations:
              summary: A gateway could not switch off the hardware of lab/nvm.jobs
              runbook_url: docs/operating/runbook.md#arqonrigsilencefailed
      - alertname: ArqonRigSilenceFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: lab, topic: nvm.jobs}
            exp_annotations:
              summary: A gateway could not switch off the hardware of lab/nvm.jobs
              runbook_url: docs/operating/runbook.md#arqonrigsilencefailed
      - {alertname: ArqonRigSilenceFailed, eval_time: 2m, exp_alerts: []}

  - name: ArqonRigJobNotIdempotent fires until the queue refuses such jobs
    interval: 15s
    input_series:
      - {series: 'arqon_rig_non_idempotent_jobs{instance="bus1", tenant="lab", topic="nvm.jobs"}', values: 0 1x4 0x4}
      - {series: 'arqon_rig_non_idempotent_jobs{instance="bus2", tenant="lab", topic="nvm.jobs"}', values: 0x10}
    alert_rule_test:
      - alertname: ArqonRigJobNotIdempotent
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: lab, topic: nvm.jobs}
            exp_annotations:
              summary: A client's retry could fire lab/nvm.jobs twice
              runbook_url: docs/operating/runbook.md#arqonrigjobnotidempotent
      - {alertname: ArqonRigJobNotIdempotent, eval_time: 2m, exp_alerts: []}

  - name: ArqonOperatorStopUncommitted fires unless the stop is soon committed
    interval: 15s
    input_series:
      - {series: 'arqon_operator_stops_uncommitted{instance="bus1"}', values: 0 1x4 0x4}
      - {series: 'arqon_operator_stops_uncommitted{instance="bus2"}', values: 0x3 1 0x5}
    alert_rule_test:
      - alertname: ArqonOperatorStopUncommitted
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bus1}
            exp_annotations:
              summary: Node bus1 cannot commit an emergency stop
              runbook_url: docs/operating/runbook.md#arqonoperatorstopuncommitted
      - {alertname: ArqonOperatorStopUncommitted, eval_time: 2m, exp_alerts: []}

  - name: ArqonOperatorStopped fires until an emergency stop is lifted
    interval: 1m
    input_series:
      - {series: 'arqon_operator_stopped{tenant="lab", operator_type="nvm", kind="emergency"}', values: 1x5 stale}
      - {series: 'arqon_operator_stopped{tenant="lab", operator_type="qml", kind="graceful"}', values: 1x10}
    alert_rule_test:
      - alertname: ArqonOperatorStopped
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: lab, operator_type: nvm}
            exp_annotations:
              summary: Worker type lab/nvm is under an emergency stop
              runbook_url: docs/operating/runbook.md#arqonoperatorstopped
      - {alertname: ArqonOperatorStopped, eval_time: 8m, exp_alerts: []}

  - name: ArqonRigBudgetNearlySpent fires until the budget is reset
    interval: 1m
    input_series:
      - {series: 'arqon_rig_budget_spent{tenant="lab", topic="nvm.jobs", unit="runs"}', values: 95x10 0x10}
      - {series: 'arqon_rig_budget_limit{tenant="lab", topic="nvm.jobs", unit="runs"}', values: 100x20}
    alert_rule_test:
      - alertname: ArqonRigBudgetNearlySpent
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: lab, topic: nvm.jobs, unit: runs}
            exp_annotations:
              summary: Queue lab/nvm.jobs has spent over 90% of its runs
              runbook_url: docs/operating/runbook.md#arqonrigbudgetnearlyspent
      - {alertname: ArqonRigBudgetNearlySpent, eval_time: 15m, exp_alerts: []}
