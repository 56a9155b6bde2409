//! `member/repairs` has one line for each repair: its Unix time and its reason. Other lines are ignored.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// Each repair costs the cluster an election and a snapshot.
const MAX_REPAIRS_PER_HOUR: usize = 3;
const HOUR_SECONDS: u64 = 3600;

pub(super) struct History {
    path: PathBuf,
    text: String,
}

impl History {
    pub(super) fn read(dir: &Path) -> History {
        let path = dir.join("repairs");
        History { text: String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned(), path }
    }

    /// The time of the last repair, or 0.
    pub(super) fn latest(&self) -> u64 {
        self.times().max().unwrap_or(0)
    }

    /// The times name directories, so they increase even if the clock goes back.
    pub(super) fn add(&self, now: u64, reason: &str) -> Result<()> {
        let (recent, path) = (
            self.times().filter(|time| now.saturating_sub(*time) < HOUR_SECONDS).count(),
            self.path.display(),
        );
        ensure!(
            recent < MAX_REPAIRS_PER_HOUR,
            "it has done so {recent} times within an hour: check the disk, then delete {path}"
        );
        let line = format!("{} {}\n", now.max(self.latest().saturating_add(1)), reason.replace('\n', " "));
        let lines: Vec<_> = self.text.lines().chain([line.as_str()]).collect();
        base::files::write_atomic(&self.path, 0o600, lines.join("\n").as_bytes())
            .with_context(|| format!("cannot write {path}"))
    }

    fn times(&self) -> impl Iterator<Item = u64> {
        self.text.lines().filter_map(|line| line.split_once(' ')?.0.parse().ok())
    }
}
