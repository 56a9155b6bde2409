# .ci/run for each change, and .ci/run release for the workflows that call this one. For a release, each step has a
# job, which builds what the step needs.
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
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        env:
          LEVEL: ${{ inputs.level }}
        run: |
          names='[""]'
          if [ -n "$LEVEL" ]; then names=$(.ci/run --names "$LEVEL" | jq -Rnc '[inputs]'); fi
          echo "names=$names" >>"$GITHUB_OUTPUT"

  gate:
    name: ${{ matrix.step || 'gate' }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.names) }}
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
      - run: .ci/run --keep-going ${{ matrix.step }}
