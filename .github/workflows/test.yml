# Runs .ci/run for the main branch and for each pull request.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    container:
      # The checks need Debian 12 and root.
      image: rust:1.100-bookworm
      # Tests mount file systems in namespaces, and need a process 1 that reaps orphans.
      options: --privileged --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The checks of compatibility read the released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # .ci/run takes cargo-deny and its Pythons from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Prepare
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          rustup component add clippy rustfmt
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: target/logs
