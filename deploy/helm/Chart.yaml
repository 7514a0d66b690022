apiVersion: v2
name: arqonbus
description: A replicated event log with job queues. Installs broker nodes, Shields (WebSocket gateways) and operators.
type: application
version: 0.7.0
appVersion: 0.7.0
# Sidecar containers and the sleep action of preStop.
kubeVersion: ">=1.30.0-0"
