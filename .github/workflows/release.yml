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
        include:
          - {architecture: x86-64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # The runner's own C library would fail .ci/glibc. The privileges are for buildah.
    container: {image: "rust:1.95-bookworm", options: --privileged}
    defaults: {run: {shell: bash}}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Install the build tools
        run: |
          apt-get update
          apt-get install --yes pkg-config libasound2-dev libgl1 python3-venv buildah
          git config --global --add safe.directory "$PWD"
          python3 -m venv /opt/python
          echo /opt/python/bin >>"$GITHUB_PATH"
      - run: deploy/packages/build --out dist deb tarball image operators
        env: {BUILDAH_ISOLATION: chroot, STORAGE_DRIVER: vfs}
      - run: .ci/glibc target/release/arqon
      - name: Build the wheels
        run: |
          pip install 'maturin~=1.16'
          (cd deploy/wheel && maturin build --release --out ../../dist)
          (cd sdk/python && maturin build --release --locked --out ../../dist)
          pip wheel --no-deps --wheel-dir dist ./operators/{instrument,optical,qml}
      - name: Try the wheels and packages
        run: |
          pip install dist/*.whl
          python -c 'import arqonbus'
          .ci/glibc "$(python -c 'import arqonbus._core as core; print(core.__file__)')"
          arqon demo
          apt-get install --yes ./dist/*.deb
          for name in nvm bowlnet helios instrument optical qml; do "$name-operator" --help; done
      - uses: actions/upload-artifact@v6
        with:
          name: arqonbus-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
