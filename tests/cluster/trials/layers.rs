//! A disk for each member with syncs of 2 ms, which a trial can stall and whose power it can cut. Each is a process of
//! `graven-layer`, which must be beside the member's binary.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::Member;
use harness::test_support::{Process, TestCommand};
use tests::SeededRng;

/// The backing files are never synced, so only the injected delay counts.
const SETTINGS: [&str; 4] = ["--sync-latency=2ms", "--backing-sync=no", "--volatile=64MiB", "--threads=16"];

/// By mount point, which is the member's directory. They are unmounted on drop.
#[derive(Default)]
pub(crate) struct Layers(BTreeMap<PathBuf, Layer>);

struct Layer {
    program: PathBuf,
    process: Process,
}

impl Layers {
    /// Must be called before the member's first start.
    pub(crate) fn mount(&mut self, member: &Member) -> anyhow::Result<()> {
        self.start(member.program.with_file_name("graven-layer"), &member.dir())
    }

    /// Loses, reorders or tears what was not synced. Every operation fails until [`Layers::remount`].
    pub(crate) fn cut_power(&self, dir: &Path, rng: &mut SeededRng) -> anyhow::Result<()> {
        let how = *rng.pick(&["lost", "reordered", "torn"]);
        self.control(dir, &format!("cut {how} {}", rng.next_u64()))
    }

    /// Begins to stall writes and syncs, for `length` at a time. `None` ends that after the current stall.
    pub(crate) fn stall(&self, dir: &Path, length: Option<Duration>) -> anyhow::Result<()> {
        match length.map(|length| length.as_millis()) {
            Some(ms) => self.control(dir, &format!("stall {ms}ms/{}ms", ms + 1)),
            None => self.control(dir, "stall none"),
        }
    }

    /// The member must not be running.
    pub(crate) fn remount(&mut self, dir: &Path) -> anyhow::Result<()> {
        let program = self.0.remove(dir).context("the directory has no layer")?.program.clone();
        self.start(program, dir)
    }

    /// The member must not be running.
    pub(crate) fn unmount(&mut self, dir: &Path) {
        self.0.remove(dir);
    }

    fn start(&mut self, program: PathBuf, dir: &Path) -> anyhow::Result<()> {
        let backing = dir.with_extension("disk");
        fs::create_dir_all(&backing)?;
        let mut process =
            Process::spawn(Command::for_test(&program).arg("mount").arg(&backing).arg(dir).args(SETTINGS))?;
        process.wait_for_line("mounted ").context("graven-layer needs root and /dev/fuse")?;
        self.0.insert(dir.to_owned(), Layer { program, process });
        Ok(())
    }

    fn control(&self, dir: &Path, line: &str) -> anyhow::Result<()> {
        // Without a mount, the write would only create a file.
        let is_mounted = self.0.get(dir).is_some_and(|layer| layer.process.exit_status().is_none());
        ensure!(is_mounted, "{} has no layer", dir.display());
        fs::write(dir.join(".layer"), line).with_context(|| format!("the layer rejects {line:?}"))
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        // SIGKILL would leave it mounted.
        _ = self.process.terminate();
    }
}
