# promtool test rules deploy/monitoring/tests/*.yml
rule_files: [../rules/workloads.yml]
tests:
  - name: ArqonQueueBacklogOld fires
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 1000x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 4x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonQueueBacklogOld
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, topic: a.jobs, group: g}
            exp_annotations:
              summary: A job in acme/a.jobs (group "g") has waited for over 15 minutes
              runbook_url: docs/operating/runbook.md#arqonqueuebacklogold
  - name: ArqonQueueBacklogOld is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 30x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 4x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonQueueBacklogOld, eval_time: 15m, exp_alerts: []}
  - name: ArqonQueueBacklogOld is quiet for a paused queue
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 5000x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonQueueBacklogOld, eval_time: 15m, exp_alerts: []}

  - name: ArqonQueueStalled fires
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 400x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonQueueStalled
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: acme, topic: a.jobs, group: g}
            exp_annotations:
              summary: No worker takes the jobs in acme/a.jobs (group "g")
              runbook_url: docs/operating/runbook.md#arqonqueuestalled
  - name: ArqonQueueStalled is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonQueueStalled, eval_time: 15m, exp_alerts: []}
  - name: ArqonQueueStalled is quiet for a paused queue
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 5000x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonQueueStalled, eval_time: 15m, exp_alerts: []}
  - name: ArqonQueueStalled is quiet when other queues use up the running_jobs quota
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 400x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_quota_used{tenant="acme", quota="running_jobs"}', values: 8x60}
      - {series: 'arqon_quota_limit{tenant="acme", quota="running_jobs"}', values: 8x60}
    alert_rule_test:
      - {alertname: ArqonQueueStalled, eval_time: 15m, exp_alerts: []}
  - name: ArqonQueueStalled is quiet for busy workers
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 400x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 4x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonQueueStalled, eval_time: 15m, exp_alerts: []}

  - name: ArqonQueuePaused fires
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 30000x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonQueuePaused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, topic: a.jobs, group: g}
            exp_annotations:
              summary: acme/a.jobs (group "g") is paused, and a job has waited for over six hours
              runbook_url: docs/operating/runbook.md#arqonqueuepaused
  - name: ArqonQueuePaused is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_queue_oldest_ready_age_seconds{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 600x60}
      - {series: 'arqon_queue_running_jobs{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 0x60}
      - {series: 'arqon_queue_paused{tenant="acme", topic="a.jobs", group="g", partition="0"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonQueuePaused, eval_time: 15m, exp_alerts: []}

  - name: ArqonDeadLettersOpen fires
    interval: 1m
    input_series:
      - {series: 'arqon_dead_letters_open{tenant="acme", topic="a.jobs"}', values: 2x60}
    alert_rule_test:
      - alertname: ArqonDeadLettersOpen
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, topic: a.jobs}
            exp_annotations:
              summary: acme/a.jobs has dead letters
              runbook_url: docs/operating/runbook.md#arqondeadlettersopen
  - name: ArqonDeadLettersOpen is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_dead_letters_open{tenant="acme", topic="a.jobs"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonDeadLettersOpen, eval_time: 25m, exp_alerts: []}

  - name: ArqonJobsDropped fires
    interval: 1m
    input_series:
      - {series: 'arqon_jobs_dropped_unworked_total{instance="a"}', values: 0x2 40x60}
    alert_rule_test:
      - alertname: ArqonJobsDropped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Retention on a has dropped jobs that no worker processed
              runbook_url: docs/operating/runbook.md#arqonjobsdropped
  - name: ArqonJobsDropped is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_jobs_dropped_unworked_total{instance="a"}', values: 40x60}
    alert_rule_test:
      - {alertname: ArqonJobsDropped, eval_time: 10m, exp_alerts: []}

  - name: ArqonConsumerLagging fires
    interval: 1m
    input_series:
      - {series: 'arqon_consumer_lag_events{tenant="acme", topic="a.jobs", group="g"}', values: 200000x60}
    alert_rule_test:
      - alertname: ArqonConsumerLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, topic: a.jobs, group: g}
            exp_annotations:
              summary: The consumers of acme/a.jobs (group "g") are far behind
              runbook_url: docs/operating/runbook.md#arqonconsumerlagging
  - name: ArqonConsumerLagging is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_consumer_lag_events{tenant="acme", topic="a.jobs", group="g"}', values: 500x60}
    alert_rule_test:
      - {alertname: ArqonConsumerLagging, eval_time: 25m, exp_alerts: []}

  - name: ArqonConsumerGroupEmpty fires
    interval: 1m
    input_series:
      - {series: 'arqon_consumer_lag_events{tenant="acme", topic="a.jobs", group="g"}', values: 5x60}
      - {series: 'arqon_consumer_members{tenant="acme", topic="a.jobs", group="g"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonConsumerGroupEmpty
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, topic: a.jobs, group: g}
            exp_annotations:
              summary: acme/a.jobs (group "g") has unread events and no consumers
              runbook_url: docs/operating/runbook.md#arqonconsumergroupempty
  - name: ArqonConsumerGroupEmpty is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_consumer_lag_events{tenant="acme", topic="a.jobs", group="g"}', values: 5x60}
      - {series: 'arqon_consumer_members{tenant="acme", topic="a.jobs", group="g"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonConsumerGroupEmpty, eval_time: 40m, exp_alerts: []}
  - name: ArqonConsumerGroupEmpty is quiet if nothing is unread
    interval: 1m
    input_series:
      - {series: 'arqon_consumer_lag_events{tenant="acme", topic="a.jobs", group="g"}', values: 0x60}
      - {series: 'arqon_consumer_members{tenant="acme", topic="a.jobs", group="g"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonConsumerGroupEmpty, eval_time: 40m, exp_alerts: []}

  - name: ArqonCircuitStopped fires
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 0x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="stopped"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonCircuitStopped
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: acme, circuit: c, edge: e}
            exp_annotations:
              summary: Edge e of circuit acme/c has stopped
              runbook_url: docs/operating/runbook.md#arqoncircuitstopped
  - name: ArqonCircuitStopped is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 1x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="stopped"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonCircuitStopped, eval_time: 11m, exp_alerts: []}

  - name: ArqonCircuitBlocked fires
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 0x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="blocked"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonCircuitBlocked
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, circuit: c, edge: e}
            exp_annotations:
              summary: Edge e of circuit acme/c cannot write to its target
              runbook_url: docs/operating/runbook.md#arqoncircuitblocked
  - name: ArqonCircuitBlocked is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 1x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="blocked"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonCircuitBlocked, eval_time: 20m, exp_alerts: []}

  - name: ArqonCircuitLagging fires
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_lag_events{tenant="acme", circuit="c", edge="e", partition="0"}', values: 200000x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonCircuitLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, circuit: c, edge: e}
            exp_annotations:
              summary: Edge e of circuit acme/c is far behind
              runbook_url: docs/operating/runbook.md#arqoncircuitlagging
  - name: ArqonCircuitLagging is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_lag_events{tenant="acme", circuit="c", edge="e", partition="0"}', values: 10x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonCircuitLagging, eval_time: 25m, exp_alerts: []}
  - name: ArqonCircuitLagging is quiet for a paused edge
    interval: 1m
    input_series:
      - {series: 'arqon_circuit_lag_events{tenant="acme", circuit="c", edge="e", partition="0"}', values: 200000x60}
      - {series: 'arqon_circuit_state{tenant="acme", circuit="c", edge="e", partition="0", state="running"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonCircuitLagging, eval_time: 25m, exp_alerts: []}

  - name: ArqonQuotaNearlyUsed fires
    interval: 1m
    input_series:
      - {series: 'arqon_quota_used{tenant="acme", quota="stored_bytes"}', values: 95x60}
      - {series: 'arqon_quota_limit{tenant="acme", quota="stored_bytes"}', values: 100x60}
    alert_rule_test:
      - alertname: ArqonQuotaNearlyUsed
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, quota: stored_bytes}
            exp_annotations:
              summary: Tenant acme uses over 90% of its stored_bytes quota
              runbook_url: docs/operating/runbook.md#arqonquotanearlyused
  - name: ArqonQuotaNearlyUsed is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_quota_used{tenant="acme", quota="stored_bytes"}', values: 50x60}
      - {series: 'arqon_quota_limit{tenant="acme", quota="stored_bytes"}', values: 100x60}
    alert_rule_test:
      - {alertname: ArqonQuotaNearlyUsed, eval_time: 25m, exp_alerts: []}

  - name: ArqonQuotaExceeded fires
    interval: 1m
    input_series:
      - {series: 'arqon_quota_exceeded_total{tenant="acme", quota="stored_bytes"}', values: 0+5x60}
    alert_rule_test:
      - alertname: ArqonQuotaExceeded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: acme, quota: stored_bytes}
            exp_annotations:
              summary: The stored_bytes quota keeps rejecting or slowing down tenant acme
              runbook_url: docs/operating/runbook.md#arqonquotaexceeded
  - name: ArqonQuotaExceeded is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_quota_exceeded_total{tenant="acme", quota="stored_bytes"}', values: 9x60}
    alert_rule_test:
      - {alertname: ArqonQuotaExceeded, eval_time: 20m, exp_alerts: []}

  - name: ArqonAuditRecordsPending fires
    interval: 1m
    input_series:
      - {series: 'arqon_audit_pending_records{instance="bus1"}', values: 3x60}
    alert_rule_test:
      - alertname: ArqonAuditRecordsPending
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bus1}
            exp_annotations:
              summary: Node bus1 cannot store its audit records
              runbook_url: docs/operating/runbook.md#arqonauditrecordspending
  - name: ArqonAuditRecordsPending is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_audit_pending_records{instance="bus1"}', values: 0x10 3 0x49}
    alert_rule_test:
      - {alertname: ArqonAuditRecordsPending, eval_time: 15m, exp_alerts: []}

  - name: ArqonOperatorDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-operator", instance="a"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonOperatorDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-operator, instance: a}
            exp_annotations:
              summary: Worker a cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonoperatordown
  - name: ArqonOperatorDown is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-operator", instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonOperatorDown, eval_time: 20m, exp_alerts: []}

  - name: ArqonOperatorCredentialRejected fires
    interval: 1m
    input_series:
      - {series: 'arqon_operator_credential_rejected{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonOperatorCredentialRejected
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The service behind shim a rejects its credential
              runbook_url: docs/operating/runbook.md#arqonoperatorcredentialrejected
  - name: ArqonOperatorCredentialRejected is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_operator_credential_rejected{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonOperatorCredentialRejected, eval_time: 15m, exp_alerts: []}

  - name: ArqonJobIdsNearLimit fires from 80% of a partition's limit
    interval: 1m
    input_series:
      - {series: 'arqon_queue_job_ids{tenant="a", topic="pay.jobs"}', values: 79x10 80x20 10x10}
      - {series: 'arqon_queue_job_ids_limit{tenant="a", topic="pay.jobs"}', values: 100x42}
    alert_rule_test:
      - alertname: ArqonJobIdsNearLimit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: a, topic: pay.jobs}
            exp_annotations:
              summary: A partition of a/pay.jobs has used 80% of its job ids
              runbook_url: docs/operating/runbook.md#arqonjobidsnearlimit
      - {alertname: ArqonJobIdsNearLimit, eval_time: 10m, exp_alerts: []}
      - {alertname: ArqonJobIdsNearLimit, eval_time: 40m, exp_alerts: []}

  - name: ArqonJobIdMemoryHigh fires from 80% of a node's limit
    interval: 1m
    input_series:
      - {series: 'arqon_job_id_memory_bytes{instance="a"}', values: 79x10 80x20 10x10}
      - {series: 'arqon_job_id_memory_limit_bytes{instance="a"}', values: 100x42}
    alert_rule_test:
      - alertname: ArqonJobIdMemoryHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a has used 80% of its memory for job ids
              runbook_url: docs/operating/runbook.md#arqonjobidmemoryhigh
      - {alertname: ArqonJobIdMemoryHigh, eval_time: 10m, exp_alerts: []}
      - {alertname: ArqonJobIdMemoryHigh, eval_time: 40m, exp_alerts: []}

  - name: ArqonScheduleOverdue fires until the firing is made
    interval: 1m
    input_series:
      - {series: 'arqon_schedule_overdue_seconds{tenant="a", schedule="poll"}', values: 0+60x30 0x30}
    alert_rule_test:
      - alertname: ArqonScheduleOverdue
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: a, schedule: poll}
            exp_annotations:
              summary: Schedule a/poll is late
              runbook_url: docs/operating/runbook.md#arqonscheduleoverdue
      - {alertname: ArqonScheduleOverdue, eval_time: 10m, exp_alerts: []}
      - {alertname: ArqonScheduleOverdue, eval_time: 40m, exp_alerts: []}

  - name: ArqonScheduleSkipping fires once no firing submits a job
    interval: 1m
    input_series:
      - {series: 'arqon_schedule_skipped_total{tenant="a", schedule="poll"}', values: 0+1x120}
      - {series: 'arqon_schedule_jobs_total{tenant="a", schedule="poll"}', values: 0+1x30 30x90}
    alert_rule_test:
      - alertname: ArqonScheduleSkipping
        eval_time: 110m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: a, schedule: poll}
            exp_annotations:
              summary: Schedule a/poll skips its runs
              runbook_url: docs/operating/runbook.md#arqonscheduleskipping
      - {alertname: ArqonScheduleSkipping, eval_time: 30m, exp_alerts: []}
