//! Starts the continuous backup, and finds out how far it reaches.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use features::backup::{Backup, ChangeBuffer, HistoryRange, Key, Prepared, Role};
use state::data_dir::DataDir;

use crate::Member;
use crate::config::{self, Config};

/// Only a recovery puts a backup this far ahead.
const MAX_LOST_REVISIONS: i64 = 500_000_000;

/// A replaced leader steps down within this many election timeouts, with a margin.
const STALE_LEADER_ELECTIONS: u32 = 5;
/// The file in the data directory that names the backup history this member appends to.
const HISTORY_FILE: &str = "member/backup-history";

/// Does nothing without `--backup-url`.
#[derive(Default)]
pub(super) struct BackupSetup {
    /// With the buffer size in bytes.
    prepared: Option<(Prepared, usize)>,
    tap: Option<ChangeBuffer>,
    history_file: PathBuf,
}

impl BackupSetup {
    /// Validates the key and the credentials before the data directory is touched.
    pub(super) fn prepare(config: &Config) -> Result<BackupSetup> {
        let Some(backup) = &config.backup else { return Ok(BackupSetup::default()) };
        Ok(BackupSetup { prepared: Some((prepare(backup)?, backup.buffer_bytes)), ..BackupSetup::default() })
    }

    /// Call before the log is replayed. Drop the backup before `data_dir`.
    pub(super) fn attach(
        &mut self,
        config: &Config,
        data_dir: &DataDir,
        store: &mut engine::Store,
        is_forced: bool,
    ) -> Result<()> {
        self.history_file = data_dir.locked(&config.storage.data_dir.join(HISTORY_FILE))?;
        if is_forced {
            // Other members may have backed up entries that this member drops. The file may not exist.
            let _ = std::fs::remove_file(&self.history_file);
        }
        // Only this configuration has the options that the store remembers.
        let secrets = config.storage.compression.uncompressed_prefixes();
        self.prepared =
            self.prepared.take().map(|(prepared, bytes)| (prepared.with_secret_prefixes(secrets), bytes));
        self.tap = self.prepared.as_ref().map(|(_, bytes)| ChangeBuffer::attach(store, *bytes));
        Ok(())
    }

    /// Call after the replay, before clients are served.
    pub(super) fn start(self, config: &Config, member: &Member) -> Result<Option<Backup>> {
        let Some(((prepared, _), tap)) = self.prepared.zip(self.tap) else { return Ok(None) };
        let status = member.status.clone();
        let backed_up = features::backup::Member {
            cluster_id: member.cluster_id(),
            member_id: member.member_id(),
            history_file: self.history_file,
            doubt: STALE_LEADER_ELECTIONS * config.cluster.election,
            role: Box::new(move || match status.leader() {
                0 => Role::default(),
                _ => Role { term: status.term(), leads: status.is_leader() },
            }),
        };
        let backup = prepared.start(backed_up, tap).context("cannot start the backup thread")?;
        member.metrics().attach_backup(&backup);
        member.attach_backup(backup.uploader());
        Ok(Some(backup))
    }
}

fn prepare(backup: &config::Backup) -> Result<Prepared> {
    let key = backup.key_file.as_deref().map(Key::read).transpose().context("--backup-key-file")?;
    Prepared::new(backup.options.clone(), key).context("--backup-url")
}

/// Reads the end of the backup on another thread. A member without a leader does not follow its backup.
pub(super) struct BackupLookup {
    result: mpsc::Receiver<Result<HistoryRange>>,
    deadline: Instant,
    /// Dropping this ends the requests to the store, which would hold a shared thread.
    _caller: Arc<()>,
}

impl BackupLookup {
    pub(super) fn start(backup: Option<config::Backup>, cluster_id: u64, timeout: Duration) -> BackupLookup {
        let (sender, result) = mpsc::channel();
        let caller = Arc::new(());
        let waiting = Arc::downgrade(&caller);
        let read = move || -> Result<HistoryRange> {
            let prepared = prepare(&backup.context("this member has no --backup-url")?)?;
            let range = prepared.newest_range(cluster_id, move || waiting.strong_count() == 0)?;
            range.context("it has no readable history of this cluster")
        };
        // The receiver may have stopped waiting.
        base::threads::jobs().run(move || _ = sender.send(read()));
        BackupLookup { result, deadline: Instant::now() + timeout, _caller: caller }
    }

    /// Waits for the result. Returns sentences that say whether the backup has writes after `revision`.
    pub(super) fn compare_with(self, revision: i64) -> anyhow::Result<String> {
        let result = self.result.recv_timeout(self.deadline.saturating_duration_since(Instant::now()));
        Ok(match result.ok().context("its store has not responded in time").and_then(|range| range) {
            Ok(HistoryRange { history, to, .. }) if to.revision - revision > MAX_LOST_REVISIONS => {
                anyhow::bail!(
                    "the backup reaches revision {}, so another copy has been forced or restored, and may still \
                     run. If it is lost too, use `gravenutl restore --history {history}`",
                    to.revision
                )
            }
            Ok(HistoryRange { history, to, .. }) if to.revision > revision => format!(
                "The backup has later writes, up to revision {} at {}. To get them, use `gravenutl restore --history {history}`.",
                to.revision, to.time
            ),
            Ok(range) => format!("The backup ends at revision {}, without later writes.", range.to.revision),
            Err(why) => format!(
                "No backup was checked ({why:#}). `gravenutl restore --list` shows how far one reaches."
            ),
        })
    }
}
