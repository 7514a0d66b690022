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

      # The range covers a change of leader, until the new one has read the last result.
      - alert: ArqonArchiveObjectsLost
        expr: max by (arqon_cluster) (max_over_time(arqon_archive_lost_objects[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The archive has lost objects that no node could upload again
          runbook_url: docs/operating/runbook.md#arqonarchiveobjectslost

      - alert: ArqonArchiveUnchecked
        expr: max by (arqon_cluster) (max_over_time(arqon_archive_check_age_seconds[5m])) > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No check of the archive has completed in the last day
          runbook_url: docs/operating/runbook.md#arqonarchiveunchecked

      - alert: ArqonArchiveCleanupFailing
        expr: max by (arqon_cluster) (arqon_archive_cleanup_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Old objects are not deleted from the archive, or restored ones are not copied
          runbook_url: docs/operating/runbook.md#arqonarchivecleanupfailing
