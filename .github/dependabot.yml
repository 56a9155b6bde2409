# The Go modules and Python packages under tests/ are left out: they pin the versions of etcd and its clients that Graven
# is compared with.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
  - package-ecosystem: npm
    directory: /tests/release/pages/lint
    schedule:
      interval: monthly
    groups:
      linters:
        patterns: ["*"]
