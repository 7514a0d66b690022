# Builds the packages and wheels, and attaches them to the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        # A newer runner's C library would fail .ci/glibc.
        include:
          - {architecture: x86-64, runner: ubuntu-22.04}
          - {architecture: arm64, runner: ubuntu-22.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: sudo apt-get update && sudo apt-get install --yes pkg-config libasound2-dev libgl1
      - run: wrapper=$(deploy/packages/train) && echo "RUSTC_WORKSPACE_WRAPPER=$wrapper" >>"$GITHUB_ENV"
      - run: deploy/packages/build --out dist deb tarball image operators
        env: {CONTAINER_ENGINE: docker}
      - run: .ci/glibc target/release/arqon
      - name: Build the wheels
        run: |
          pip install 'maturin~=1.16'
          (cd deploy/wheel && maturin build --release --out ../../dist)
          (cd sdk/python && RUSTC_WORKSPACE_WRAPPER='' maturin build --release --locked --out ../../dist)
          pip wheel --no-deps --wheel-dir dist ./operators/{instrument,optical,qml}
      - name: Try the wheels and packages
        run: |
          pip install dist/*.whl
          python -c 'import arqonbus'
          .ci/glibc "$(python -c 'import arqonbus._core as core; print(core.__file__)')"
          arqon demo
          sudo apt-get install --yes ./dist/*.deb
          for name in nvm bowlnet helios instrument optical qml; do "$name-operator" --help; done
      - uses: actions/upload-artifact@v4
        with:
          name: arqonbus-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
