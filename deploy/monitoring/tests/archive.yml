# promtool test rules deploy/monitoring/tests/*.yml
rule_files: [../rules/archive.yml]
tests:
  - name: ArqonArchiveLagging fires, also across a change of leader
    interval: 1m
    input_series:
      - {series: 'arqon_archive_lag_seconds{arqon_cluster="p", instance="a"}', values: 0+60x9 0x10}
      - {series: 'arqon_archive_lag_seconds{arqon_cluster="p", instance="b"}', values: 0x9 600+60x10}
    alert_rule_test:
      - alertname: ArqonArchiveLagging
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, arqon_cluster: p}
            exp_annotations:
              summary: Uploads to the archive are more than 5 minutes behind
              runbook_url: docs/operating/runbook.md#arqonarchivelagging
  - name: ArqonArchiveLagging is quiet after a short outage
    interval: 1m
    input_series:
      - {series: 'arqon_archive_lag_seconds{arqon_cluster="p", instance="a"}', values: 0+60x8 30x10}
      - {series: 'arqon_archive_lag_seconds{arqon_cluster="p", instance="b"}', values: 30x20}
    alert_rule_test:
      - {alertname: ArqonArchiveLagging, eval_time: 12m, exp_alerts: []}

  - name: ArqonBackupOld fires, also across a change of leader
    interval: 1m
    input_series:
      - {series: 'arqon_backup_age_seconds{arqon_cluster="p", instance="a"}', values: 0+60x19 0x10}
      - {series: 'arqon_backup_age_seconds{arqon_cluster="p", instance="b"}', values: 0x19 1200+60x10}
    alert_rule_test:
      - alertname: ArqonBackupOld
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: critical, arqon_cluster: p}
            exp_annotations:
              summary: The newest complete backup is more than 15 minutes old
              runbook_url: docs/operating/runbook.md#arqonbackupold
  - name: ArqonBackupOld is quiet after a short outage
    interval: 1m
    input_series:
      - {series: 'arqon_backup_age_seconds{arqon_cluster="p", instance="a"}', values: 0+60x18 30x10}
      - {series: 'arqon_backup_age_seconds{arqon_cluster="p", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: ArqonBackupOld, eval_time: 22m, exp_alerts: []}

  - name: ArqonArchiveObjectsLost fires, also across a change of leader
    interval: 1m
    input_series:
      - {series: 'arqon_archive_lost_objects{arqon_cluster="p", instance="a"}', values: 2x9 0x10}
      - {series: 'arqon_archive_lost_objects{arqon_cluster="p", instance="b"}', values: 0x12 2x7}
    alert_rule_test:
      - alertname: ArqonArchiveObjectsLost
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, arqon_cluster: p}
            exp_annotations:
              summary: The archive has lost objects that no node could upload again
              runbook_url: docs/operating/runbook.md#arqonarchiveobjectslost
  - name: ArqonArchiveObjectsLost is quiet after a repair
    interval: 1m
    input_series:
      - {series: 'arqon_archive_lost_objects{arqon_cluster="p", instance="a"}', values: 2x3 0x16}
    alert_rule_test:
      - {alertname: ArqonArchiveObjectsLost, eval_time: 11m, exp_alerts: []}

  - name: ArqonArchiveUnchecked fires, also across a change of leader
    interval: 1m
    input_series:
      - {series: 'arqon_archive_check_age_seconds{arqon_cluster="p", instance="a"}', values: 90000x30 0x40}
      - {series: 'arqon_archive_check_age_seconds{arqon_cluster="p", instance="b"}', values: 0x32 92000x38}
    alert_rule_test:
      - alertname: ArqonArchiveUnchecked
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, arqon_cluster: p}
            exp_annotations:
              summary: No check of the archive has completed in the last day
              runbook_url: docs/operating/runbook.md#arqonarchiveunchecked
  - name: ArqonArchiveUnchecked is quiet once the first check completes
    interval: 1m
    input_series:
      - {series: 'arqon_archive_check_age_seconds{arqon_cluster="p", instance="a"}', values: 1800000000x20 0+60x50}
    alert_rule_test:
      - {alertname: ArqonArchiveUnchecked, eval_time: 65m, exp_alerts: []}

  - name: ArqonArchiveCleanupFailing fires
    interval: 1m
    input_series:
      - {series: 'arqon_archive_cleanup_failing{arqon_cluster="p", instance="a"}', values: 1x40}
    alert_rule_test:
      - alertname: ArqonArchiveCleanupFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, arqon_cluster: p}
            exp_annotations:
              summary: Old objects are not deleted from the archive, or restored ones are not copied
              runbook_url: docs/operating/runbook.md#arqonarchivecleanupfailing
  - name: ArqonArchiveCleanupFailing is quiet after a short outage
    interval: 1m
    input_series:
      - {series: 'arqon_archive_cleanup_failing{arqon_cluster="p", instance="a"}', values: 1x20 0x20}
    alert_rule_test:
      - {alertname: ArqonArchiveCleanupFailing, eval_time: 35m, exp_alerts: []}
