# This workflow has never run. Only actionlint has checked it. It publishes nothing.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The tests need Debian, and mount file systems.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory '*'
      - run: .ci/run

  # The tests with real processes need Linux, so this job runs the demo and the unit tests.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100
      - run: cargo run --bin quickstart
      - run: cargo test --workspace --locked --no-fail-fast

  release-linux:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: gate
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory '*'
      - run: apt-get update && apt-get install -y bubblewrap busybox lintian mmdebstrap python3-venv umoci
      - run: cargo install --locked cargo-audit
      - run: packaging/release
      - run: packaging/verify --packages target/dist archive deb
      - uses: actions/upload-artifact@v4
        with:
          name: linux-${{ runner.arch }}
          path: target/dist

  release-macos:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: macos
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100
      - run: cargo install --locked cargo-audit
      - run: packaging/release
      - run: ./install.sh --archive target/dist/*.tar.gz --prefix "$RUNNER_TEMP/installed"
      - uses: actions/upload-artifact@v4
        with:
          name: macos-${{ runner.arch }}
          path: target/dist
