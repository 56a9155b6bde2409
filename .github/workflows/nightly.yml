# The tests that take too long for the gate, and the check that needs the network. A job may run for six hours, so each
# part has its own.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml
    with:
      level: release

  run:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/deny advisories
          - tests/campaigns storage
          - tests/campaigns system
          - tests/system/doctor/run
          - tests/campaigns library
          - tests/campaigns simulation
          - tests/campaigns model
          - tests/campaigns http2
          - tests/campaigns compat
          - tests/campaigns clients
          - tests/campaigns limits
          - .ci/run disks && tests/campaigns disks
          - tests/campaigns soak
          # The parts of `tests/campaigns cluster`.
          - tests/cluster/run faults
          - tests/cluster/run mixed
          - tests/cluster/run migration
          - tests/cluster/run takeover
          - tests/cluster/run upgrade
          - tests/cluster/run drills
          - tests/compat/kubernetes/run
          - tests/compat/kubernetes/run --undo
          - tests/compat/kubernetes/run --deletions
          - tests/compat/kubernetes/run --graphs
          - tests/compat/kubernetes/run --healthy
          - tests/compat/kubernetes/run --replica
          - tests/release/run
    runs-on: ubuntu-24.04
    timeout-minutes: 355
    container:
      image: rust:bookworm
      # As in gate.yml.
      options: --privileged --init --shm-size=8g
    env:
      GRAVEN_BUILD_JOBS: 4
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The test of upgrades builds an earlier release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/run tools packages
      - if: matrix.command == 'tests/campaigns clients'
        run: apt-get update -q && apt-get install -y -q --no-install-recommends python3-pip maven default-jdk-headless
      - run: ${{ matrix.command }}
