//! Starts the continuous backup.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use backup::{Backup, ChangeBuffer, Key, Prepared, Role};
use state::data_dir::DataDir;

use crate::Member;
use crate::config::Config;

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
        let key = backup.key_file.as_deref().map(Key::read).transpose().context("--backup-key-file")?;
        let prepared = Prepared::new(backup.options.clone(), key).context("--backup-url")?;
        let prepared = prepared.with_secret_prefixes(config.storage.compression.uncompressed_prefixes());
        Ok(BackupSetup { prepared: Some((prepared, backup.buffer_bytes)), ..BackupSetup::default() })
    }

    /// Call before the log is replayed. Drop the backup before `data_dir`.
    pub(super) fn attach(
        &mut self,
        config: &Config,
        data_dir: &DataDir,
        store: &mut engine::Store,
    ) -> Result<()> {
        self.history_file = data_dir.locked(&config.storage.data_dir.join(HISTORY_FILE))?;
        if super::force::is_forced(config) {
            // Other members may have backed up entries that this member drops. The file may not exist.
            let _ = std::fs::remove_file(&self.history_file);
        }
        self.tap = self.prepared.as_ref().map(|(_, bytes)| ChangeBuffer::attach(store, *bytes));
        Ok(())
    }

    /// Call after the replay, before clients are served.
    pub(super) fn start(self, config: &Config, member: &Member) -> Result<Option<Backup>> {
        let Some(((prepared, _), tap)) = self.prepared.zip(self.tap) else { return Ok(None) };
        let status = member.status.clone();
        let backed_up = backup::Member {
            cluster_id: member.cluster_id,
            member_id: member.member_id,
            history_file: self.history_file,
            doubt: STALE_LEADER_ELECTIONS * config.cluster.election,
            role: Box::new(move || match status.leader() {
                0 => Role::default(),
                _ => Role { term: status.term(), leads: status.is_leader() },
            }),
        };
        let backup = prepared.start(backed_up, tap).context("cannot start the backup thread")?;
        member.metrics.attach_backup(&backup);
        Ok(Some(backup))
    }
}
