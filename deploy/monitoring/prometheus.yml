# Scrapes the cluster from `arqon cluster init --host bus1 --host bus2 --host bus3`. Copy its ca.pem and metrics.token
# next to this file. The rules and dashboards rely on the job names, and tell clusters apart by the label arqon_cluster.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/*.yml

scrape_configs:
  - job_name: arqonbus-node
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: metrics.token}
    static_configs:
      - targets: ["bus1:7720", "bus2:7720", "bus3:7720"]
        labels: {arqon_cluster: production}

  - job_name: arqonbus-shield
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: metrics.token}
    static_configs:
      - targets: ["bus1:7721", "bus2:7721", "bus3:7721"]
        labels: {arqon_cluster: production}

  # Optional: job counts and SLOs come from the nodes. List the admin_listen addresses of shims and daemons.
  - job_name: arqonbus-operator
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: metrics.token}
    static_configs:
      - targets: []
        labels: {arqon_cluster: production}
