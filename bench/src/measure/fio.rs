//! Runs fio, if it is installed.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::error::{Error, Result};

/// Whether `fio` can be run.
pub fn is_installed() -> bool {
    let found = Command::new("fio").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    found.is_ok_and(|status| status.success())
}

/// A fio command on [`FILE`] in `dir`, with JSON output. It runs in `dir`, because colons and other characters have a
/// special meaning in `--filename`.
pub fn command(dir: &Path) -> Command {
    let mut command = Command::new("fio");
    command
        .args(["--output-format=json", &format!("--filename={FILE}")])
        .current_dir(dir)
        .stdin(Stdio::null());
    command
}

/// The file that [`command`] writes.
pub const FILE: &str = "fio";

/// Runs fio to completion and returns its JSON report.
pub fn report(command: &mut Command) -> Result<Value> {
    let output = command.output().map_err(Error::io("run", Path::new("fio")))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Wrong(format!("fio failed: {}", why.lines().next().unwrap_or_default())));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| Error::Wrong(format!("fio's report is not valid JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_do_not_contain_the_directory_name() {
        let dir = Path::new("/data/on:two disks,%");
        let command = command(dir);
        assert_eq!(command.get_current_dir(), Some(dir));
        assert!(command.get_args().any(|word| word == "--filename=fio"));
        assert!(command.get_args().all(|word| !word.to_string_lossy().contains("data")));
    }
}
