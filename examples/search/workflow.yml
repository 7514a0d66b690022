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
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "3.11", cache: pip}
      - uses: actions/cache@v4
        with:
          path: ~/.cache/huggingface
          key: model-${{ hashFiles('minilm.py') }}
      - run: pip install --requirement requirements.txt
      # Set this repository variable to a directory, or a page of links, with the two wheels of ArqonBus.
      - run: pip install --no-index --find-links "$WHEELS" arqonbus arqonbus-bin
        env:
          WHEELS: ${{ vars.ARQONBUS_WHEELS }}
      - name: Evaluate
        run: |
          arqon eval run evals/search --worker 'python -m arqonbus worker search:app --replays only' \
            --score 'result.contains(expected.answer) && size(result) < 300' --not-worse-by 0.1 \
            --worker-timeout 5m --html report.html --junit report.xml --markdown "$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with: {name: reports, path: report.*}
