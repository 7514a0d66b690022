# Queues, consumers, circuits, quotas and operators. Route those with a tenant label to that tenant's team.
groups:
  - name: arqonbus-workloads
    rules:
      - alert: ArqonQueueBacklogOld
        expr: |
          max by (arqon_cluster, tenant, topic, group) (arqon_queue_oldest_ready_age_seconds and arqon_queue_paused == 0) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job in {{ $labels.tenant }}/{{ $labels.topic }} (group "{{ $labels.group }}") has waited for over 15 minutes
          runbook_url: docs/operating/runbook.md#arqonqueuebacklogold

      - alert: ArqonQueueStalled
        expr: |
          max by (arqon_cluster, tenant, topic, group) (arqon_queue_oldest_ready_age_seconds and arqon_queue_paused == 0) > 300
          and sum by (arqon_cluster, tenant, topic, group) (arqon_queue_running_jobs) == 0
          unless on (arqon_cluster, tenant) (arqon_quota_used{quota="running_jobs"} >= arqon_quota_limit{quota="running_jobs"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No worker takes the jobs in {{ $labels.tenant }}/{{ $labels.topic }} (group "{{ $labels.group }}")
          runbook_url: docs/operating/runbook.md#arqonqueuestalled

      - alert: ArqonQueuePaused
        expr: |
          max by (arqon_cluster, tenant, topic, group) (arqon_queue_oldest_ready_age_seconds and arqon_queue_paused == 1) > 6 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.tenant }}/{{ $labels.topic }} (group "{{ $labels.group }}") is paused, and a job has waited for over six hours'
          runbook_url: docs/operating/runbook.md#arqonqueuepaused

      - alert: ArqonJobIdsNearLimit
        expr: max by (arqon_cluster, tenant, topic) (arqon_queue_job_ids / arqon_queue_job_ids_limit) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A partition of {{ $labels.tenant }}/{{ $labels.topic }} has used 80% of its job ids
          runbook_url: docs/operating/runbook.md#arqonjobidsnearlimit

      - alert: ArqonJobIdMemoryHigh
        expr: max by (arqon_cluster, instance) (arqon_job_id_memory_bytes / arqon_job_id_memory_limit_bytes) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has used 80% of its memory for job ids
          runbook_url: docs/operating/runbook.md#arqonjobidmemoryhigh

      - alert: ArqonScheduleOverdue
        expr: max by (arqon_cluster, tenant, schedule) (arqon_schedule_overdue_seconds) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Schedule {{ $labels.tenant }}/{{ $labels.schedule }} is late
          runbook_url: docs/operating/runbook.md#arqonscheduleoverdue

      - alert: ArqonScheduleSkipping
        expr: |
          max by (arqon_cluster, tenant, schedule) (increase(arqon_schedule_skipped_total[1h])) > 0
          and max by (arqon_cluster, tenant, schedule) (increase(arqon_schedule_jobs_total[1h])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Schedule {{ $labels.tenant }}/{{ $labels.schedule }} skips its runs
          runbook_url: docs/operating/runbook.md#arqonscheduleskipping

      - alert: ArqonDeadLettersOpen
        expr: sum by (arqon_cluster, tenant, topic) (arqon_dead_letters_open) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.tenant }}/{{ $labels.topic }} has dead letters'
          runbook_url: docs/operating/runbook.md#arqondeadlettersopen

      - alert: ArqonJobsDropped
        expr: increase(arqon_jobs_dropped_unworked_total[30m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Retention on {{ $labels.instance }} has dropped jobs that no worker processed
          runbook_url: docs/operating/runbook.md#arqonjobsdropped

      - alert: ArqonConsumerLagging
        expr: sum by (arqon_cluster, tenant, topic, group) (arqon_consumer_lag_events) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The consumers of {{ $labels.tenant }}/{{ $labels.topic }} (group "{{ $labels.group }}") are far behind
          runbook_url: docs/operating/runbook.md#arqonconsumerlagging

      - alert: ArqonConsumerGroupEmpty
        expr: |
          sum by (arqon_cluster, tenant, topic, group) (arqon_consumer_lag_events) > 0
          and max by (arqon_cluster, tenant, topic, group) (arqon_consumer_members) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.tenant }}/{{ $labels.topic }} (group "{{ $labels.group }}") has unread events and no consumers'
          runbook_url: docs/operating/runbook.md#arqonconsumergroupempty

      - alert: ArqonCircuitStopped
        expr: max by (arqon_cluster, tenant, circuit, edge) (arqon_circuit_state{state="stopped"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Edge {{ $labels.edge }} of circuit {{ $labels.tenant }}/{{ $labels.circuit }} has stopped
          runbook_url: docs/operating/runbook.md#arqoncircuitstopped

      - alert: ArqonCircuitBlocked
        expr: max by (arqon_cluster, tenant, circuit, edge) (arqon_circuit_state{state="blocked"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Edge {{ $labels.edge }} of circuit {{ $labels.tenant }}/{{ $labels.circuit }} cannot write to its target
          runbook_url: docs/operating/runbook.md#arqoncircuitblocked

      - alert: ArqonCircuitLagging
        expr: |
          sum by (arqon_cluster, tenant, circuit, edge) (arqon_circuit_lag_events) > 100000
          and max by (arqon_cluster, tenant, circuit, edge) (arqon_circuit_state{state="running"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Edge {{ $labels.edge }} of circuit {{ $labels.tenant }}/{{ $labels.circuit }} is far behind
          runbook_url: docs/operating/runbook.md#arqoncircuitlagging

      - alert: ArqonQuotaNearlyUsed
        expr: |
          max by (arqon_cluster, tenant, quota) (arqon_quota_used)
          / max by (arqon_cluster, tenant, quota) (arqon_quota_limit) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Tenant {{ $labels.tenant }} uses over 90% of its {{ $labels.quota }} quota
          runbook_url: docs/operating/runbook.md#arqonquotanearlyused

      - alert: ArqonQuotaExceeded
        expr: sum by (arqon_cluster, tenant, quota) (rate(arqon_quota_exceeded_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.quota }} quota keeps rejecting or slowing down tenant {{ $labels.tenant }}
          runbook_url: docs/operating/runbook.md#arqonquotaexceeded

      - alert: ArqonAuditRecordsPending
        expr: max by (arqon_cluster, instance) (arqon_audit_pending_records) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot store its audit records
          runbook_url: docs/operating/runbook.md#arqonauditrecordspending

      - alert: ArqonOperatorDown
        expr: up{job="arqonbus-operator"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Worker {{ $labels.instance }} cannot be scraped
          runbook_url: docs/operating/runbook.md#arqonoperatordown

      - alert: ArqonOperatorCredentialRejected
        expr: arqon_operator_credential_rejected == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The service behind shim {{ $labels.instance }} rejects its credential
          runbook_url: docs/operating/runbook.md#arqonoperatorcredentialrejected
