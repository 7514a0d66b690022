# Load-tests an operator or releases an app in staging, and opens a pull request that deploys that version in production.
name: promote

on:
  workflow_dispatch:
    inputs:
      operator:
        description: Name of a file in staging/operators, without .yaml; or APP@VERSION
        required: true
      slo_success:
        description: Share of jobs that must succeed
        default: 99.9%
      slo_latency:
        description: Time within which 99% of jobs must finish
        default: 2s
      step_only:
        description: Accept an app's jobs that hand over, although their later steps are not tested
        type: choice
        options: ["false", "true"]
        default: "false"

permissions:
  actions: write
  contents: write
  pull-requests: write

jobs:
  promote:
    if: github.ref == 'refs/heads/main' && vars.ARQON_DEPLOY == 'true'
    runs-on: [self-hosted, arqonbus-staging]
    environment: staging
    # Not the group of deployments, because a job cancels the one that is pending in its group.
    concurrency: {group: "arqonbus-promote-${{ inputs.operator }}", cancel-in-progress: false}
    # Inputs reach the shell as variables, never as part of the script.
    env:
      OPERATOR: ${{ inputs.operator }}
      SLO_SUCCESS: ${{ inputs.slo_success }}
      SLO_LATENCY: ${{ inputs.slo_latency }}
      STEP_ONLY: ${{ inputs.step_only }}
    steps:
      - uses: actions/checkout@v5
      - run: deploy/scripts/promote staging production "$OPERATOR" "$SLO_SUCCESS" "$SLO_LATENCY"
        env:
          ARQON_TOKEN: ${{ secrets.ARQON_TOKEN }}
      - run: deploy/scripts/check production
      - name: Open a pull request
        run: |
          git switch --create "promote/$OPERATOR-$GITHUB_RUN_ID"
          git add production
          git -c user.name="$GITHUB_ACTOR" -c user.email="$GITHUB_ACTOR@users.noreply.github.com" \
            commit --message "Promote $OPERATOR to production"
          git push --set-upstream origin HEAD
          gh pr create --fill
          # A pull request that the workflow's own token opens starts no workflows.
          if [ "$HAS_PULL_REQUEST_TOKEN" = false ]; then
            gh workflow run deploy.yml --ref "$(git branch --show-current)"
            gh workflow run test.yml --ref "$(git branch --show-current)"
          fi
        env:
          GH_TOKEN: ${{ secrets.PULL_REQUEST_TOKEN || github.token }}
          HAS_PULL_REQUEST_TOKEN: ${{ secrets.PULL_REQUEST_TOKEN != '' }}
