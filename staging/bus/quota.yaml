# Loose: load tests must measure the operator, not the quota. Stored bytes are limited by the smaller disks.
# It names no tenant, so that this directory also applies to the cluster of `arqon up`.
apiVersion: arqonbus/v1
kind: Quota
spec:
  partitions: 1000
  publish_events: 200000
  publish_bytes: 200MiB
  connections: 10000
  running_jobs: 10000
  circuits: 200
  policies: 100
