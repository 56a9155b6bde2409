//! Finds the binaries under test.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, ensure};

use crate::test_support::TestCommand;

/// The path of `graven`, `gravenctl`, `gravenutl` or `graven-layer`.
///
/// `GRAVEN_BIN` replaces `graven`, for example with etcd. If `GRAVEN_PROGRAMS` names a directory, the binaries are taken
/// from it and cargo is never called. Otherwise the first call builds all four in the profile of the running test.
///
/// # Panics
/// If the build fails.
pub fn binary(name: &str) -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| match env::var_os("GRAVEN_PROGRAMS") {
        Some(dir) => dir.into(),
        None => build().expect("cargo builds the binaries"),
    });
    env::var_os("GRAVEN_BIN").filter(|_| name == "graven").map_or_else(|| DIR.join(name), PathBuf::from)
}

/// The server under test: `binary("graven")`.
pub fn server_binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| binary("graven"));
    &PATH
}

/// Whether the server under test is Graven rather than etcd.
///
/// # Panics
/// If it does not run.
pub fn is_graven() -> bool {
    let version = Command::for_test(server_binary()).arg("--version").env_reset().output();
    let version = version.expect("the server under test runs");
    String::from_utf8_lossy(&version.stdout).to_lowercase().contains("graven")
}

/// Builds the binaries next to the running executable and returns their directory.
fn build() -> anyhow::Result<PathBuf> {
    let executable = env::current_exe()?;
    // A test is in `PROFILE/build/PACKAGE/HASH/out`, and a program in `PROFILE`.
    let levels = if executable.parent().is_some_and(|dir| dir.ends_with("out")) { 5 } else { 1 };
    let dir = executable.ancestors().nth(levels).context("no parent")?;
    let mut cargo = Command::for_test(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--workspace", "--bin=graven", "--bin=gravenctl", "--bin=gravenutl"]);
    cargo.arg("--bin=graven-layer");
    // Selecting a test gives the dependencies the same features as `cargo test` does, so nothing is built twice.
    cargo.arg("--test=architecture");
    // Cargo sets these variables for the running test. Passing them on would rebuild the TLS library and all that depends on it.
    for (name, _) in env::vars_os() {
        if ["CARGO_MANIFEST_", "CARGO_PKG_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    if dir.ends_with("release") {
        cargo.arg("--release");
    }
    cargo.env("CARGO_TARGET_DIR", dir.parent().context("no target directory")?);
    let status = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).status().context("cannot run cargo")?;
    ensure!(status.success(), "cargo build failed");
    Ok(dir.to_owned())
}
