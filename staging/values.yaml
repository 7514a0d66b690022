# Helm values of staging: production with fewer and smaller nodes, with the console, and without approvals. Each file in
# operators/ adds an operator. See docs/operating/environments.md.
stage: staging

image:
  repository: registry.example/arqonbus

certManager:
  issuerRef: {name: arqonbus-ca, kind: Issuer}

nodes:
  count: 3
  antiAffinity: preferred
  config: {cluster: staging}
  storage: {size: 20Gi}

shields:
  replicas: 1
  service: {type: LoadBalancer, port: 443}

console:
  enabled: true

serviceMonitor:
  enabled: true
