# docs/operating/kubernetes.md explains installation and upgrades. RELEASE stands for the name of the Helm release.
# A `config` map is written to the process's TOML file; docs/reference/configuration.md lists the keys.

# `production` turns on require_approval. It refuses images without a digest, nodes that may share a host, and
# disabled network policies.
stage: staging
clusterDomain: cluster.local
ipv6: false                       # also listen on IPv6; required if that is the cluster's only or primary IP family

# No image is published. Build one as docs/operating/packages.md describes, and push it to your registry.
image:
  repository: registry.example/arqonbus
  tag: ""                         # default: the chart's appVersion
  digest: ""                      # sha256:..., used instead of the tag
imagePullSecrets: []

# With an issuer, cert-manager creates every TLS Secret that is not named below. The issuer must fill in ca.crt, as a
# CA issuer does. Without one, the Secrets must exist.
certManager:
  issuerRef: {}                   # such as {name: arqonbus-ca, kind: ClusterIssuer}

nodes:
  count: 3
  allowScaleDown: false           # set it once `arqon cluster remove-node` has removed the highest nodes
  secret: ""                      # with cluster.secret, admin.token and token.pub.pem; default: RELEASE-node
  tlsSecret: ""                   # with tls.crt, tls.key and ca.crt; default: RELEASE-node-tls
  antiAffinity: required          # `preferred` lets nodes share a host
  zoneLabel: ""                   # the pod label with each node's zone, such as topology.kubernetes.io/zone
  zones: []                       # or the zone of each node's volume, in pod order; see docs/operating/zones.md
  storage:                        # Kubernetes does not allow changes after installation
    size: 20Gi
    className: ""
  config:                         # `cluster` defaults to RELEASE, and must never change
    auth:
      strict_permissions: true
      keys:
        - {algorithm: EdDSA, public_key_file: token.pub.pem}
    log: {json: true}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    # limits: {memory: 4Gi}       # includes the page cache
  egress: []                      # NetworkPolicy rules, such as for an identity provider or a trace collector
  # Shields, the console and operators also take these four.
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# History and continuous backups in an S3-compatible store. With network policies, nodes.egress must allow it. Other
# keys go in nodes.config.archive.
archive:
  url: ""                         # s3://BUCKET/PREFIX, used by no other cluster; empty: no archive
  endpoint: ""                    # such as https://minio.storage:9000; default: AWS
  region: ""                      # default: us-east-1
  secret: ""                      # with credentials and backup.key; default: RELEASE-archive
  serviceAccount: ""              # an existing one with a role (web identity or EKS Pod Identity), instead of credentials
  restoreFrom: ""                 # an old cluster's URL; a new release then fills its volumes, and starts no node
  restoreOptions: []              # further arguments of `arqon cluster restore`, such as [--before, 20m]

# A listener for Kafka clients inside Kubernetes, on port 9092 of every node. Its settings go in nodes.config.kafka.
kafka:
  enabled: false                  # with network policies, networkPolicy.kafka must admit the clients

shields:
  replicas: 2
  secret: ""                      # with token (permission shield:cluster) and admin.token; default: RELEASE-shield
  tlsSecret: ""                   # with tls.crt and tls.key; default: RELEASE-shield-tls
  hosts: []                       # public names for the certificate from cert-manager
  service:
    type: ClusterIP
    port: 7710
    annotations: {}
  config: {}
  resources:
    requests: {cpu: 250m, memory: 512Mi}

# The web console and JSON API. It has no token of its own, and acts with each viewer's.
console:
  enabled: false                  # the image must have the command `arqon console`
  replicas: 1
  # This URL is for `kubectl port-forward`. With the https:// URL of an ingress, the console serves only TLS, and
  # networkPolicy.console must admit the ingress controller.
  url: http://localhost:7715
  tlsSecret: ""                   # for an https:// URL, with tls.crt and tls.key; default: RELEASE-console-tls
  hosts: []                       # public names for the certificate from cert-manager
  service:
    annotations: {}
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# Worker services, by name.
operators: {}
#  genesis:
#    kind: http                   # http or grpc: the shim. daemon: an operator of this repository.
#                                 # custom: any other; it gets ARQON_SERVER, ARQON_CA and ARQON_TOKEN_FILE
#    version: 1.0.0
#    type: genesis                # default: the name
#    replicas: 1
#    secret: ""                   # with token; default: RELEASE-operator-NAME-VERSION
#    tlsSecret: ""                # only for a ServiceMonitor, which also needs admin.token in the secret
#    config: {jobs_topic: genesis.jobs, url: "http://127.0.0.1:3000/distill"}
#    worker:                      # a shim's service, as a sidecar; takes image, args, env, resources and volumeMounts
#      image: {repository: registry.example/genesis-engine, tag: 1.0.0}
#    image: {}                    # required for daemon and custom
#    args: []                     # only for custom; `config` is in /etc/arqonbus/config.toml
#    env: []
#    resources: {}
#    runtimeClassName: nvidia     # default: none
#    volumes: []                  # the names config and tmp are taken
#    volumeMounts: []
#    strategy: {}                 # default: a new pod starts first; with a device such as a GPU, an old one stops first
#    egress: []
#    terminationGracePeriodSeconds: 150   # must exceed drain_ms, plus 30 s for a silence hook
#    autoscaling:                 # a KEDA ScaledObject, instead of replicas
#      {tenant: default, minReplicas: 1, maxReplicas: 10, backlogPerReplica: 20}

networkPolicy:
  enabled: true
  # Each list holds NetworkPolicy peers. An empty list admits nothing.
  clients:                        # reach the Shields
    - ipBlock: {cidr: 0.0.0.0/0}
    - ipBlock: {cidr: "::/0"}
    - namespaceSelector: {}
  administration:                 # reach the nodes' client and control ports
    - namespaceSelector:
        matchLabels: {arqonbus/access: administration}
  console: []                     # reach the console; `kubectl port-forward` needs no entry
  kafka: []                       # reach the nodes' Kafka port
  monitoring:                     # reach the admin ports: Prometheus and KEDA
    - namespaceSelector:
        matchLabels: {arqonbus/access: monitoring}

serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  shieldTlsConfig: {}             # for a public Shield certificate, such as {serverName: bus.example.com}
