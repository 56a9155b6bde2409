name: Set up
description: Installs what the first lines of .ci/run ask for, in a container of Debian with rustup.
runs:
  using: composite
  steps:
    - name: Install the Rust of `rust-version`
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
        apt-get update -q
        apt-get install -y -q --no-install-recommends maven
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/compat/go/go.mod
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: 26
        package-manager-cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
