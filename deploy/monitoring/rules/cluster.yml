# Availability of the nodes and their partitions.
groups:
  - name: arqonbus-cluster
    rules:
      - alert: ArqonMetricsMissing
        expr: (count(up{job="arqonbus-node"}) or vector(0)) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no scrape targets in the job arqonbus-node
          runbook_url: docs/operating/runbook.md#arqonmetricsmissing

      - alert: ArqonNodeDown
        expr: up{job="arqonbus-node"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot be scraped
          runbook_url: docs/operating/runbook.md#arqonnodedown

      # A Pending pod has no address, so it leaves the targets instead of being down.
      - alert: ArqonNodeMissing
        expr: max by (arqon_cluster) (arqon_member_nodes) - count by (arqon_cluster) (up{job="arqonbus-node"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node of the cluster is not among the scrape targets
          runbook_url: docs/operating/runbook.md#arqonnodemissing

      # Needs kube-state-metrics, because only Kubernetes knows how many Shields and operators should run.
      - alert: ArqonPodsUnavailable
        expr: |
          max by (namespace, deployment) (
            kube_deployment_status_replicas_unavailable{deployment=~".+-(shield|console|operator-.+)"}
          ) > 0
          and on (namespace) up{job="arqonbus-node"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Deployment {{ $labels.namespace }}/{{ $labels.deployment }} has pods that are missing or not ready
          runbook_url: docs/operating/runbook.md#arqonpodsunavailable

      - alert: ArqonQuorumLost
        expr: |
          sum by (arqon_cluster) (up{job="arqonbus-node"})
            / (max by (arqon_cluster) (arqon_member_nodes) or count by (arqon_cluster) (up{job="arqonbus-node"})) <= 0.5
          or 0 * max by (arqon_cluster) (max_over_time(up{job="arqonbus-node"}[6h]))
            unless on (arqon_cluster) up{job="arqonbus-node"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: At least half of the nodes cannot be scraped
          runbook_url: docs/operating/runbook.md#arqonquorumlost

      - alert: ArqonMetadataLeaderMissing
        expr: sum by (arqon_cluster) (arqon_metadata_leader) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No node leads the metadata
          runbook_url: docs/operating/runbook.md#arqonmetadataleadermissing

      - alert: ArqonPartitionLeaderless
        expr: max by (arqon_cluster, tenant, topic) (arqon_partitions_leaderless) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.tenant }}/{{ $labels.topic }} has partitions without a leader'
          runbook_url: docs/operating/runbook.md#arqonpartitionleaderless

      - alert: ArqonPartitionStopped
        expr: arqon_replicas_stopped > 0
        labels: {severity: critical}
        annotations:
          summary: A panic has stopped a partition on {{ $labels.instance }}
          runbook_url: docs/operating/runbook.md#arqonpartitionstopped

      - alert: ArqonReplicaQuarantined
        expr: arqon_replicas_quarantined > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A quarantined replica on {{ $labels.instance }} has not been replaced
          runbook_url: docs/operating/runbook.md#arqonreplicaquarantined

      - alert: ArqonReplicaLagging
        expr: |
          max by (arqon_cluster, tenant, topic, partition) (arqon_partition_committed offset 5m)
            - on (arqon_cluster, tenant, topic, partition) group_right arqon_partition_committed > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The replica of {{ $labels.tenant }}/{{ $labels.topic }} on {{ $labels.instance }} is more than five minutes behind
          runbook_url: docs/operating/runbook.md#arqonreplicalagging

      - alert: ArqonNodeRestarting
        expr: changes(process_start_time_seconds{job="arqonbus-node"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} restarts repeatedly
          runbook_url: docs/operating/runbook.md#arqonnoderestarting

      - alert: ArqonClockSkew
        expr: arqon_clock_off == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} leads no partitions because its clock is wrong
          runbook_url: docs/operating/runbook.md#arqonclockskew

      - alert: ArqonSettingsDiffer
        expr: max by (arqon_cluster, member, setting) (arqon_settings_differing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.member }} differs from the others in {{ $labels.setting }}
          runbook_url: docs/operating/runbook.md#arqonsettingsdiffer

      - alert: ArqonZoneAtRisk
        expr: max by (arqon_cluster, failed_zone) (arqon_zone_groups_at_risk) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Losing zone {{ $labels.failed_zone }} would leave partitions or the metadata without a quorum
          runbook_url: docs/operating/runbook.md#arqonzoneatrisk

      - alert: ArqonTokenKeysMissing
        expr: arqon_token_keys_lacking > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} rejects tokens that most nodes accept
          runbook_url: docs/operating/runbook.md#arqontokenkeysmissing

      - alert: ArqonBackpressure
        expr: rate(arqon_overloaded_total[5m]) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} keeps rejecting requests because it is overloaded
          runbook_url: docs/operating/runbook.md#arqonbackpressure

      - alert: ArqonMetadataOutdated
        expr: arqon_metadata_outdated == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} has outdated metadata, and serves no clients
          runbook_url: docs/operating/runbook.md#arqonmetadataoutdated

      - alert: ArqonDeletionsPaused
        expr: arqon_metadata_unconfirmed_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Retention and compaction are paused on node {{ $labels.instance }}
          runbook_url: docs/operating/runbook.md#arqondeletionspaused

      - alert: ArqonLinkCut
        expr: arqon_peers_relayed > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} reaches a peer only through another node
          runbook_url: docs/operating/runbook.md#arqonlinkcut

      - alert: ArqonReplicasMissing
        expr: arqon_replicas_unplaced > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Topics have fewer replicas than their replication factor
          runbook_url: docs/operating/runbook.md#arqonreplicasmissing

      - alert: ArqonTimeInDoubt
        expr: arqon_clock_doubt_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The time is in doubt on {{ $labels.instance }}; correct the clocks, or if they are right, run arqon cluster accept-time
          runbook_url: docs/operating/runbook.md#arqontimeindoubt

      - alert: ArqonHistoryDiverged
        expr: arqon_problems{kind="diverged"} > 0
        labels: {severity: critical}
        annotations:
          summary: A replica on {{ $labels.instance }} has acknowledged events that its leader lacks
          runbook_url: docs/operating/runbook.md#arqonhistorydiverged

      - alert: ArqonTrustBroken
        expr: arqon_problems{kind="trust"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} cannot open a new TLS connection to another node
          runbook_url: docs/operating/runbook.md#arqontrustbroken

      - alert: ArqonProblemPersists
        expr: arqon_problems{kind!="repaired"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has had a {{ $labels.kind }} problem for an hour; see arqon cluster status
          runbook_url: docs/operating/runbook.md#arqonproblempersists
