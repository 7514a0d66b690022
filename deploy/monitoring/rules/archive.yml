# Uploads and backups. Only clusters with an archive have these metrics. The thresholds assume the default
# archive.backup_interval_ms of 30 s; keep them above twice that interval.
groups:
  - name: arqonbus-archive
    rules:
      - alert: ArqonArchiveLagging
        expr: max by (arqon_cluster) (arqon_archive_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Uploads to the archive are more than 5 minutes behind
          runbook_url: docs/operating/runbook.md#arqonarchivelagging

      # Only the metadata leader reports an age other than 0, so a change of leader must not restart the timer.
      - alert: ArqonBackupOld
        expr: max by (arqon_cluster) (arqon_backup_age_seconds) > 900
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The newest complete backup is more than 15 minutes old
          runbook_url: docs/operating/runbook.md#arqonbackupold
