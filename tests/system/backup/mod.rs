//! `graven --backup-url` and `gravenutl restore`, as an operator uses them.
//!
//! The backup goes to a local directory. `tests/system/emulators/run.py` sends it to `BACKUP_TEST_URL` instead, through a
//! relay that forwards only while the symlink `BACKUP_TEST_DOOR` points to a directory.

mod any_moment;
mod compression;
mod new_leader;
mod operations;
mod verify;

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::test_support::{MetricsPage, Server, Storage, TestCommand, binary, server_binary, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const KEY: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
/// Flags for a member that starts quickly and uses little disk space.
const SMALL: [&str; 1] = ["--wal-segment-bytes=3276800"];

/// The location of one encrypted backup.
pub(crate) struct BackupStore {
    dir: TempDir,
    url: String,
    /// A symlink that points to a directory while the backup is reachable, and to a file otherwise.
    link: PathBuf,
}

impl BackupStore {
    pub(crate) fn new() -> BackupStore {
        let dir = tempfile::Builder::new().prefix("site").tempdir_in(Storage::Memory.parent_dir()).unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        std::fs::write(dir.path().join("key"), KEY).unwrap();
        let link = std::env::var("BACKUP_TEST_DOOR").map_or_else(|_| dir.path().join("door"), PathBuf::from);
        let base = std::env::var("BACKUP_TEST_URL").unwrap_or_else(|_| link.display().to_string());
        let store =
            BackupStore { url: format!("{base}/{}", dir.path().file_name().unwrap().display()), dir, link };
        store.connect();
        store
    }

    fn connect(&self) {
        self.point_link_to("folder");
    }

    fn disconnect(&self) {
        self.point_link_to("key");
    }

    fn point_link_to(&self, name: &str) {
        let new = self.link.with_extension("new");
        std::os::unix::fs::symlink(self.dir.path().join(name), &new).unwrap();
        std::fs::rename(new, &self.link).unwrap();
    }

    pub(crate) fn flags(&self) -> [String; 2] {
        [format!("--backup-url={}", self.url), format!("--backup-key-file={}/key", self.dir.path().display())]
    }

    /// Starts a new member and waits until its first checkpoint is backed up.
    pub(crate) fn member(&self, more: &[&str]) -> Server {
        let [url, key] = self.flags();
        let flags = [&[&url, &key, "--backup-max-lag=400ms"][..], &SMALL, more].concat();
        let server = Server::start(&flags).unwrap();
        wait_for_metric(&server, "revision", 1);
        server
    }

    fn restore(&self) -> Command {
        let mut command = Command::for_test(binary("gravenutl"));
        command.arg("restore").args(self.flags()).current_dir(&self.dir);
        command
    }

    /// It keeps the revisions, unless `flags` raise them.
    pub(crate) fn restored(&self, flags: &[&str]) -> Server {
        let make = |data: &Path| {
            succeeds(self.restore().arg("--bump-revision=0").args(flags).arg("--data-dir").arg(data));
            Ok(())
        };
        Server::start_prepared(server_binary(), &SMALL, make).unwrap()
    }

    /// The first and last revision of each listed range, and whether it is a gap.
    fn ranges(&self) -> Vec<(i64, i64, bool)> {
        let rows: Vec<Value> =
            serde_json::from_slice(&succeeds(self.restore().args(["--list", "-w=json"]))).unwrap();
        let revision = |point: &Value| point["revision"].as_i64().unwrap();
        rows.iter().map(|row| (revision(&row["from"]), revision(&row["to"]), row["gap"] == true)).collect()
    }
}

fn succeeds(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// A metric of the backup, by its name without the common prefix.
fn metric(server: &Server, name: &str) -> f64 {
    MetricsPage::get(server.endpoint()).unwrap().value(&format!("graven_backup_{name}")).unwrap()
}

pub(crate) fn wait_for_metric(server: &Server, name: &str, min: i64) {
    wait_until(name, || metric(server, name) >= min as f64);
}
