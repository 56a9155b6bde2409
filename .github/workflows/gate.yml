# The steps of .ci/run, divided among several machines.
name: Gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  steps:
    name: ${{ matrix.steps }}
    strategy:
      fail-fast: false
      matrix:
        steps:
          - format scripts workflows licenses lints library
          - tools build tests pages timed
          - tools build programs compat install portable chart
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:bookworm
      # The tests create namespaces, mount file systems, use io_uring, and keep data directories in /dev/shm.
      options: --privileged --init --shm-size=8g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run --keep-going ${{ matrix.steps }}
