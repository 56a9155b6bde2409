//! Copies of data directories.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

/// Replaces `to`.
pub(super) fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    ensure!(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status()?.success());
    Ok(())
}
