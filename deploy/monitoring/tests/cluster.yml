# promtool test rules deploy/monitoring/tests/*.yml
rule_files: [../rules/cluster.yml]
tests:
  - name: ArqonMetricsMissing fires
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonMetricsMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus has no scrape targets in the job arqonbus-node
              runbook_url: docs/operating/runbook.md#arqonmetricsmissing
  - name: ArqonMetricsMissing is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonMetricsMissing, eval_time: 20m, exp_alerts: []}

  - name: ArqonNodeDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonNodeDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-node, instance: a}
            exp_annotations:
              summary: Node a cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonnodedown
  - name: ArqonNodeDown is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonNodeDown, eval_time: 15m, exp_alerts: []}
  - name: ArqonNodeDown is quiet for a short restart
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 1x3 0x3 1x60}
    alert_rule_test:
      - {alertname: ArqonNodeDown, eval_time: 7m, exp_alerts: []}

  - name: ArqonQuorumLost fires
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", instance="b"}', values: 0x60}
      - {series: 'up{job="arqonbus-node", instance="c"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonQuorumLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: At least half of the nodes cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonquorumlost
  - name: ArqonQuorumLost is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", instance="a"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", instance="b"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", instance="c"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonQuorumLost, eval_time: 12m, exp_alerts: []}

  - name: ArqonMetadataLeaderMissing fires
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_leader{instance="a"}', values: 0x60}
      - {series: 'arqon_metadata_leader{instance="b"}', values: 0x60}
      - {series: 'arqon_metadata_leader{instance="c"}', values: 0x60}
    alert_rule_test:
      - alertname: ArqonMetadataLeaderMissing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No node leads the metadata
              runbook_url: docs/operating/runbook.md#arqonmetadataleadermissing
  - name: ArqonMetadataLeaderMissing is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_leader{instance="a"}', values: 0x60}
      - {series: 'arqon_metadata_leader{instance="b"}', values: 1x60}
      - {series: 'arqon_metadata_leader{instance="c"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonMetadataLeaderMissing, eval_time: 12m, exp_alerts: []}

  - name: ArqonPartitionLeaderless fires
    interval: 1m
    input_series:
      - {series: 'arqon_partitions_leaderless{tenant="acme", topic="a.jobs"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonPartitionLeaderless
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: acme, topic: a.jobs}
            exp_annotations:
              summary: acme/a.jobs has partitions without a leader
              runbook_url: docs/operating/runbook.md#arqonpartitionleaderless
  - name: ArqonPartitionLeaderless is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_partitions_leaderless{tenant="acme", topic="a.jobs"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonPartitionLeaderless, eval_time: 11m, exp_alerts: []}

  - name: ArqonPartitionStopped fires
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_stopped{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonPartitionStopped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: A panic has stopped a partition on a
              runbook_url: docs/operating/runbook.md#arqonpartitionstopped
  - name: ArqonPartitionStopped is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_stopped{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonPartitionStopped, eval_time: 10m, exp_alerts: []}

  - name: ArqonReplicaQuarantined fires
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_quarantined{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonReplicaQuarantined
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: A quarantined replica on a has not been replaced
              runbook_url: docs/operating/runbook.md#arqonreplicaquarantined
  - name: ArqonReplicaQuarantined is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_quarantined{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonReplicaQuarantined, eval_time: 25m, exp_alerts: []}

  - name: ArqonReplicaLagging fires
    interval: 1m
    input_series:
      - {series: 'arqon_partition_committed{instance="a", tenant="acme", topic="a.jobs", partition="0"}', values: 0x60}
      - {series: 'arqon_partition_committed{instance="b", tenant="acme", topic="a.jobs", partition="0"}', values: 0+1000x60}
    alert_rule_test:
      - alertname: ArqonReplicaLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, tenant: acme, topic: a.jobs, partition: "0"}
            exp_annotations:
              summary: The replica of acme/a.jobs on a is more than five minutes behind
              runbook_url: docs/operating/runbook.md#arqonreplicalagging
  - name: ArqonReplicaLagging is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_partition_committed{instance="a", tenant="acme", topic="a.jobs", partition="0"}', values: 0+1000x60}
      - {series: 'arqon_partition_committed{instance="b", tenant="acme", topic="a.jobs", partition="0"}', values: 500+1000x60}
    alert_rule_test:
      - {alertname: ArqonReplicaLagging, eval_time: 25m, exp_alerts: []}

  - name: ArqonNodeRestarting fires
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="arqonbus-node", instance="a"}', values: 0+60x60}
    alert_rule_test:
      - alertname: ArqonNodeRestarting
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: arqonbus-node, instance: a}
            exp_annotations:
              summary: Node a restarts repeatedly
              runbook_url: docs/operating/runbook.md#arqonnoderestarting
  - name: ArqonNodeRestarting is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="arqonbus-node", instance="a"}', values: 0x3 240x60}
    alert_rule_test:
      - {alertname: ArqonNodeRestarting, eval_time: 10m, exp_alerts: []}

  - name: ArqonClockSkew fires
    interval: 1m
    input_series:
      - {series: 'arqon_clock_off{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonClockSkew
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a leads no partitions because its clock is wrong
              runbook_url: docs/operating/runbook.md#arqonclockskew
  - name: ArqonClockSkew is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_clock_off{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonClockSkew, eval_time: 15m, exp_alerts: []}

  - name: ArqonSettingsDiffer fires
    interval: 1m
    input_series:
      - {series: 'arqon_settings_differing{instance="a", member="2", setting="archive"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonSettingsDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, member: "2", setting: archive}
            exp_annotations:
              summary: Node 2 differs from the others in archive
              runbook_url: docs/operating/runbook.md#arqonsettingsdiffer
  - name: ArqonSettingsDiffer is quiet during a rolling change
    interval: 1m
    input_series:
      - {series: 'arqon_settings_differing{instance="a", member="2", setting="archive"}', values: 1x10 stale}
    alert_rule_test:
      - {alertname: ArqonSettingsDiffer, eval_time: 10m, exp_alerts: []}

  - name: ArqonZoneAtRisk fires
    interval: 1m
    input_series:
      - {series: 'arqon_zone_groups_at_risk{instance="a", failed_zone="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonZoneAtRisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, failed_zone: a}
            exp_annotations:
              summary: Losing zone a would leave partitions or the metadata without a quorum
              runbook_url: docs/operating/runbook.md#arqonzoneatrisk
  - name: ArqonZoneAtRisk is quiet during a rolling change
    interval: 1m
    input_series:
      - {series: 'arqon_zone_groups_at_risk{instance="a", failed_zone="a"}', values: 1x10 stale}
    alert_rule_test:
      - {alertname: ArqonZoneAtRisk, eval_time: 10m, exp_alerts: []}

  - name: ArqonTokenKeysMissing fires
    interval: 1m
    input_series:
      - {series: 'arqon_token_keys_lacking{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonTokenKeysMissing
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a rejects tokens that most nodes accept
              runbook_url: docs/operating/runbook.md#arqontokenkeysmissing
  - name: ArqonTokenKeysMissing is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_token_keys_lacking{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonTokenKeysMissing, eval_time: 40m, exp_alerts: []}

  - name: ArqonBackpressure fires
    interval: 1m
    input_series:
      - {series: 'arqon_overloaded_total{instance="a"}', values: 0+600x60}
    alert_rule_test:
      - alertname: ArqonBackpressure
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a keeps rejecting requests because it is overloaded
              runbook_url: docs/operating/runbook.md#arqonbackpressure
  - name: ArqonBackpressure is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_overloaded_total{instance="a"}', values: 0+1x60}
    alert_rule_test:
      - {alertname: ArqonBackpressure, eval_time: 25m, exp_alerts: []}

  - name: ArqonNodeMissing fires from when a node leaves the targets until it is removed
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="a"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="b"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="c"}', values: 1x10 stale}
      - {series: 'arqon_member_nodes{arqon_cluster="c", instance="a"}', values: 3x30 2x30}
    alert_rule_test:
      - alertname: ArqonNodeMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, arqon_cluster: c}
            exp_annotations:
              summary: A node of the cluster is not among the scrape targets
              runbook_url: docs/operating/runbook.md#arqonnodemissing
      - {alertname: ArqonNodeMissing, eval_time: 13m, exp_alerts: []}
      - {alertname: ArqonNodeMissing, eval_time: 40m, exp_alerts: []}

  - name: ArqonQuorumLost counts nodes that left the targets
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="a"}', values: 1x60}
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="b"}', values: 1x20 stale}
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="c"}', values: 1x10 stale}
      - {series: 'arqon_member_nodes{arqon_cluster="c", instance="a"}', values: 3x60}
    alert_rule_test:
      - alertname: ArqonQuorumLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, arqon_cluster: c}
            exp_annotations:
              summary: At least half of the nodes cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonquorumlost
      - {alertname: ArqonQuorumLost, eval_time: 19m, exp_alerts: []}

  - name: ArqonQuorumLost fires when all nodes left the targets
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", arqon_cluster="c", instance="a"}', values: 1x10 stale}
    alert_rule_test:
      - alertname: ArqonQuorumLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, arqon_cluster: c}
            exp_annotations:
              summary: At least half of the nodes cannot be scraped
              runbook_url: docs/operating/runbook.md#arqonquorumlost
      - {alertname: ArqonQuorumLost, eval_time: 9m, exp_alerts: []}
      - {alertname: ArqonQuorumLost, eval_time: 7h, exp_alerts: []}

  - name: ArqonPodsUnavailable fires for a Shield, but not for other applications
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", namespace="bus"}', values: 1x60}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="bus", deployment="bus-shield"}', values: 1x20 0x40}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="other", deployment="bus-shield"}', values: 1x60}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="bus", deployment="web"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonPodsUnavailable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: bus, deployment: bus-shield}
            exp_annotations:
              summary: Deployment bus/bus-shield has pods that are missing or not ready
              runbook_url: docs/operating/runbook.md#arqonpodsunavailable
      - {alertname: ArqonPodsUnavailable, eval_time: 5m, exp_alerts: []}
      - {alertname: ArqonPodsUnavailable, eval_time: 30m, exp_alerts: []}

  - name: ArqonPodsUnavailable fires for an operator, but not for other applications
    interval: 1m
    input_series:
      - {series: 'up{job="arqonbus-node", namespace="bus"}', values: 1x60}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="bus", deployment="bus-operator-helios"}', values: 1x20 0x40}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="other", deployment="bus-operator-helios"}', values: 1x60}
      - {series: 'kube_deployment_status_replicas_unavailable{namespace="bus", deployment="web"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonPodsUnavailable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: bus, deployment: bus-operator-helios}
            exp_annotations:
              summary: Deployment bus/bus-operator-helios has pods that are missing or not ready
              runbook_url: docs/operating/runbook.md#arqonpodsunavailable
      - {alertname: ArqonPodsUnavailable, eval_time: 5m, exp_alerts: []}
      - {alertname: ArqonPodsUnavailable, eval_time: 30m, exp_alerts: []}

  - name: ArqonMetadataOutdated fires
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_outdated{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonMetadataOutdated
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Node a has outdated metadata, and serves no clients
              runbook_url: docs/operating/runbook.md#arqonmetadataoutdated
  - name: ArqonMetadataOutdated is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_outdated{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonMetadataOutdated, eval_time: 40m, exp_alerts: []}

  - name: ArqonDeletionsPaused fires
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_unconfirmed_seconds{instance="a"}', values: 300x60}
    alert_rule_test:
      - alertname: ArqonDeletionsPaused
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Retention and compaction are paused on node a
              runbook_url: docs/operating/runbook.md#arqondeletionspaused
  - name: ArqonDeletionsPaused is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_metadata_unconfirmed_seconds{instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: ArqonDeletionsPaused, eval_time: 40m, exp_alerts: []}

  - name: ArqonLinkCut fires
    interval: 1m
    input_series:
      - {series: 'arqon_peers_relayed{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: ArqonLinkCut
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Node a reaches a peer only through another node
              runbook_url: docs/operating/runbook.md#arqonlinkcut
  - name: ArqonLinkCut is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_peers_relayed{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonLinkCut, eval_time: 40m, exp_alerts: []}

  - name: ArqonReplicasMissing fires
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_unplaced{instance="a"}', values: 2x60}
    alert_rule_test:
      - alertname: ArqonReplicasMissing
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Topics have fewer replicas than their replication factor
              runbook_url: docs/operating/runbook.md#arqonreplicasmissing
  - name: ArqonReplicasMissing is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_replicas_unplaced{instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: ArqonReplicasMissing, eval_time: 40m, exp_alerts: []}

  - name: ArqonTimeInDoubt fires
    interval: 1m
    input_series:
      - {series: 'arqon_clock_doubt_seconds{instance="a"}', values: 1x90}
    alert_rule_test:
      - alertname: ArqonTimeInDoubt
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The time is in doubt on a; correct the clocks, or if they are right, run arqon cluster accept-time
              runbook_url: docs/operating/runbook.md#arqontimeindoubt
  - name: ArqonTimeInDoubt is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_clock_doubt_seconds{instance="a"}', values: 0x90}
    alert_rule_test:
      - {alertname: ArqonTimeInDoubt, eval_time: 70m, exp_alerts: []}

  - name: ArqonHistoryDiverged fires
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="diverged", instance="a"}', values: 1x90}
    alert_rule_test:
      - alertname: ArqonHistoryDiverged
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: critical, kind: diverged, instance: a}
            exp_annotations:
              summary: A replica on a has acknowledged events that its leader lacks
              runbook_url: docs/operating/runbook.md#arqonhistorydiverged
  - name: ArqonHistoryDiverged is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="diverged", instance="a"}', values: 0x90}
    alert_rule_test:
      - {alertname: ArqonHistoryDiverged, eval_time: 70m, exp_alerts: []}

  - name: ArqonTrustBroken fires
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="trust", instance="a"}', values: 1x90}
    alert_rule_test:
      - alertname: ArqonTrustBroken
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: critical, kind: trust, instance: a}
            exp_annotations:
              summary: Node a cannot open a new TLS connection to another node
              runbook_url: docs/operating/runbook.md#arqontrustbroken
  - name: ArqonTrustBroken is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="trust", instance="a"}', values: 0x90}
    alert_rule_test:
      - {alertname: ArqonTrustBroken, eval_time: 70m, exp_alerts: []}

  - name: ArqonProblemPersists fires
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="link", instance="a"}', values: 1x90}
    alert_rule_test:
      - alertname: ArqonProblemPersists
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, kind: link, instance: a}
            exp_annotations:
              summary: Node a has had a link problem for an hour; see arqon cluster status
              runbook_url: docs/operating/runbook.md#arqonproblempersists
  - name: ArqonProblemPersists is quiet when healthy
    interval: 1m
    input_series:
      - {series: 'arqon_problems{kind="link", instance="a"}', values: 0x90}
    alert_rule_test:
      - {alertname: ArqonProblemPersists, eval_time: 70m, exp_alerts: []}
