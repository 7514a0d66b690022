# Three nodes and a Shield (WebSocket gateway) with TLS, and the web console, on one machine.
# See docs/operating/packages.md.
#
#   docker compose run --rm init
#   docker compose up --wait
#   docker compose run --rm arqon cluster status
name: arqonbus

x-container: &container
  image: ${ARQON_IMAGE:-arqonbus:0.7.0}
  # The image is built locally. Never fetch a stranger's image of the same name.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536

x-node: &node
  <<: *server
  command: [node, --config, /etc/arqonbus/node.toml]
  healthcheck:
    test: [CMD, arqon, health, --config, /etc/arqonbus/node.toml]
    interval: 5s
    start_period: 60s

# A server sees only its own host's directory, without the keys of the CA and tokens.
x-config: &config
  type: volume
  source: config
  target: /etc/arqonbus
  read_only: true

services:
  init:
    <<: *container
    profiles: [tools]
    # With ARQON_INIT_OPTIONS=--kafka, the nodes also serve Kafka clients in the Compose network, on port 9092.
    command: >-
      cluster init --host node-1 --host node-2 --host node-3 --shield-name shield --out /etc/arqonbus
      ${ARQON_INIT_OPTIONS:-}
    volumes: ["config:/etc/arqonbus"]

  node-1:
    <<: *node
    volumes: [{ <<: *config, volume: { subpath: hosts/node-1 } }, "data-1:/var/lib/arqonbus"]

  node-2:
    <<: *node
    volumes: [{ <<: *config, volume: { subpath: hosts/node-2 } }, "data-2:/var/lib/arqonbus"]

  node-3:
    <<: *node
    volumes: [{ <<: *config, volume: { subpath: hosts/node-3 } }, "data-3:/var/lib/arqonbus"]

  shield:
    <<: *server
    command: [shield, --config, /etc/arqonbus/shield.toml]
    volumes: [{ <<: *config, volume: { subpath: hosts/node-1 } }]
    tmpfs: [/etc/arqonbus/node] # hides the node's secrets
    ports: ["127.0.0.1:7710:7710"]
    healthcheck:
      test: [CMD, arqon, health, --config, /etc/arqonbus/shield.toml]
      interval: 5s
      start_period: 60s

  # It acts with each viewer's token, so it gets only the CA certificate.
  console:
    <<: *server
    command: [console, --listen, "0.0.0.0:7715", --url, "http://localhost:7715"]
    environment: &cluster
      ARQON_SERVER: node-1:7700,node-2:7700,node-3:7700
      ARQON_CA: /etc/arqonbus/ca.pem
    volumes: [{ <<: *config, target: /etc/arqonbus/ca.pem, volume: { subpath: ca.pem } }]
    tmpfs: ["/tmp:size=1g,mode=1777"] # for replay comparisons
    ports: ["127.0.0.1:7715:7715"]
    healthcheck:
      test: [CMD, arqon, health, --admin, "127.0.0.1:7715"]
      interval: 5s
      start_period: 60s

  # The command-line client, as the cluster's administrator.
  arqon:
    <<: *container
    profiles: [tools]
    volumes: [*config]
    environment:
      <<: *cluster
      ARQON_TOKEN_FILE: /etc/arqonbus/admin.token

volumes:
  config:
  data-1:
  data-2:
  data-3:
