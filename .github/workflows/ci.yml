name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      turn:
        description: The share of the slow and chaos tests. By default, the number of commits.
        required: false

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: tests
            command: bash .ci/run
          - name: two nights on a cluster
            command: bash tests/run.sh -m slow -n 0 tests/cluster/test_rehearsal.py
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # .ci/run counts the commits
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install system packages
        run: sudo apt-get update && sudo apt-get install --yes g++ libnuma1 libseccomp2
      - name: Test
        run: ${{ matrix.command }}
        env:
          TURN: ${{ inputs.turn }}
