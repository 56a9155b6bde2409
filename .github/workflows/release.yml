# Publishes the release that a tag names. docs/development/RELEASING.md lists the variables and secrets.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  REPOSITORY: ${{ vars.REGISTRY }}/${{ vars.REGISTRY_PATH || github.repository }}

jobs:
  gate:
    uses: ./.github/workflows/gate.yml
    with:
      level: release

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: tools/package/release build "$GITHUB_REF_NAME" --repository "$REPOSITORY" --out target/release-files
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error

  # Only this job may write, and it compiles nothing, so no build script of a dependency runs with its token.
  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
      # Sigstore certifies the workflow by this token.
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # Without an explicit ref, the action replaces an annotated tag by a lightweight one.
          ref: ${{ github.ref }}
      - name: The tag has not moved since the build
        run: test "$(git rev-parse HEAD)" = "$GITHUB_SHA"
      - run: tools/package/release notes "$GITHUB_REF_NAME" >"$RUNNER_TEMP/notes.md"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/download-artifact@v5
        with:
          name: release-files
          path: target/release-files
      - run: command -v skopeo || { sudo apt-get update -q && sudo apt-get install -y -q skopeo; }
      - run: tools/package/release publish "$GITHUB_REF_NAME" --repository "$REPOSITORY" --out target/release-files
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || (vars.REGISTRY_IS_GITHUB == 'true' && github.token) || '' }}
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md" target/release-files/*
        env:
          GH_TOKEN: ${{ github.token }}
