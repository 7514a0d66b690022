# Deploys staging/, then production/. docs/operating/environments.md lists the runners, secrets and variable it needs.
name: deploy

on:
  pull_request:
    paths: [deploy/**, staging/**, production/**, operators/*/job.schema.json]
  push:
    branches: [main]
    paths: [deploy/**, staging/**, production/**, operators/*/job.schema.json]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The only job for pull requests: it has no secrets, and does not run inside the cluster.
  check:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: deploy/scripts/check staging
      # Production is invalid until its digests are filled in.
      - if: vars.ARQON_DEPLOY == 'true'
        run: deploy/scripts/check production

  staging:
    if: github.event_name != 'pull_request' && github.ref == 'refs/heads/main' && vars.ARQON_DEPLOY == 'true'
    needs: check
    runs-on: [self-hosted, arqonbus-staging]
    environment: staging
    concurrency: {group: arqonbus-staging, cancel-in-progress: false}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: deploy/scripts/deploy staging
        env:
          ARQON_TOKEN: ${{ secrets.ARQON_TOKEN }}

  production:
    if: github.event_name != 'pull_request' && github.ref == 'refs/heads/main' && vars.ARQON_DEPLOY == 'true'
    needs: staging
    runs-on: [self-hosted, arqonbus-production]
    environment: production
    concurrency: {group: arqonbus-production, cancel-in-progress: false}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: deploy/scripts/deploy production
        env:
          ARQON_TOKEN: ${{ secrets.ARQON_TOKEN }}
