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
