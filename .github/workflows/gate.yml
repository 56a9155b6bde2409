# .ci/run for each change, and .ci/run release for the workflows that call this one.
name: Gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      level:
        description: The argument of .ci/run
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: gate-${{ inputs.level }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:bookworm
      # The tests create namespaces, mount file systems, use io_uring, and keep data directories in /dev/shm.
      options: --privileged --init --shm-size=8g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run --keep-going ${{ inputs.level }}
