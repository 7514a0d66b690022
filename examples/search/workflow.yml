# Copy this to .github/workflows/ of a repository that has the app and its evaluation set. It needs no secrets.
name: evaluate

on: pull_request

permissions:
  contents: read

jobs:
  evaluate:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.11", cache: pip}
      - uses: actions/cache@v5
        with:
          path: ~/.cache/huggingface
          key: model-${{ hashFiles('minilm.py') }}
      - run: pip install --requirement requirements.txt
      # Name a directory, or a page of links, with the two wheels of ArqonBus. A repository variable would be empty in pull
      # requests from forks.
      - run: pip install --no-index --find-links wheels arqonbus arqonbus-bin
      - name: Evaluate
        run: |
          arqon eval run evals/search --worker 'python -m arqonbus worker search:app --replays only' \
            --score 'result.contains(expected.answer) && size(result) < 300' --not-worse-by 0.1 \
            --worker-timeout 5m --html report.html --junit report.xml --markdown "$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with: {name: reports, path: report.*}
