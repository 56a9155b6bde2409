//! `member/replica`: the age of a replica's data, and whether it has diverged, for a restart without the voters.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use state::data_dir::DataDir;

use crate::Member;

pub(super) const NAME: &str = "replica";
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default, Serialize, Deserialize)]
struct Contents {
    member_id: u64,
    is_diverged: bool,
    /// The log up to an index has every write up to a time, in milliseconds since 1970. After a crash the member may not
    /// know that the newer index is committed.
    complete: [Option<(u64, u64)>; 2],
}

pub(crate) struct ReplicaFile {
    path: PathBuf,
    contents: Contents,
    /// When it was last written, and whether the member had a leader then.
    saved: Option<(Instant, bool)>,
}

impl ReplicaFile {
    pub(super) fn path(data_dir: &DataDir) -> Result<PathBuf> {
        Ok(data_dir.locked(&data_dir.member().path().join(NAME))?)
    }

    /// Without a valid file, the age is unknown until the replica reaches a leader.
    pub(crate) fn load(path: PathBuf, member: &Member) -> ReplicaFile {
        let stored = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Contents>(&bytes).ok());
        let contents = stored.filter(|stored| stored.member_id == member.member_id()).unwrap_or_default();
        member.set_diverged(contents.is_diverged);
        for (index, time) in contents.complete.into_iter().flatten() {
            // The committed entries are applied before any client is accepted.
            if index <= member.status.commit() && time <= unix_ms(member) {
                member.restore_staleness(unix_ms(member).saturating_sub(time) + 1);
            }
        }
        ReplicaFile { path, contents, saved: None }
    }

    /// Call it regularly. It may block on the disk.
    pub(crate) fn save_if_due(&mut self, member: &Member) {
        let (has_leader, is_diverged) = (member.status.leader() != 0, member.is_diverged());
        let now = unix_ms(member);
        let latest = member.staleness_ms().map(|age| (member.status.applied(), now.saturating_sub(age)));
        let is_due = self.saved.map_or(latest.is_some(), |(at, had_leader)| {
            had_leader != has_leader || (has_leader && member.elapsed(at) >= SAVE_INTERVAL)
        });
        if member.is_replica() && (is_due || is_diverged != self.contents.is_diverged) {
            let complete = [self.contents.complete[1], latest];
            self.contents = Contents { member_id: member.member_id(), is_diverged, complete };
            self.saved = Some((member.now(), has_leader));
            let bytes = serde_json::to_vec(&self.contents).expect("it is plain data");
            if let Err(error) = base::files::write_atomic(&self.path, &bytes) {
                tracing::warn!(%error, "cannot write member/replica");
            }
        }
    }
}

fn unix_ms(member: &Member) -> u64 {
    member.environment.unix_time().as_millis() as u64
}
