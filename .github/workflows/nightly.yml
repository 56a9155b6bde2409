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

  parts:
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
        run: |
          names=$(tests/campaigns --names | jq -Rnc '[inputs]')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  campaign:
    name: ${{ matrix.part }}
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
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
      - run: tests/campaigns ${{ matrix.part }}
