name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      # The compatibility tests take earlier releases from the history.
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: actions/setup-python@v6
        with: {python-version: "3.11"}
      - uses: actions/setup-node@v5
        with: {node-version: "20"}
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/setup --full
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ./test --full
      # Artifacts cannot have colons in their file names.
      - if: failure()
        run: sudo tar -cf target/test-logs.tar -C target test-logs
      - if: failure()
        uses: actions/upload-artifact@v6
        with: {name: test-logs, path: target/test-logs.tar}
