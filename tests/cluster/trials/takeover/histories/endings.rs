//! The states in which a history leaves the directory that is taken over.

use std::fs;

use api::etcdserverpb::alarm_request::AlarmAction;

use super::super::round_trips::{lose_snapshot_files, tear_log};
use super::super::{Reachable, begin_to_join};
use super::History;

#[derive(Clone, Copy, Debug)]
enum Ending {
    Stop,
    Alarm,
    KillInLargeWrites,
    TornWrite,
    LostSnapshotFiles,
    /// It is removed or emptied.
    LostDatabase,
    /// No etcd has run on the restored directories.
    Restore,
    /// Only this member has the next version.
    Upgrade,
    /// A new member has its log, and few entries or none.
    UnfinishedJoin,
}

impl History<'_> {
    /// Stops all members. Returns the one to take over, and the last acknowledged revision if writes were in flight.
    pub(super) async fn end(&mut self) -> anyhow::Result<(usize, i64)> {
        use Ending::*;
        let mut possible = vec![Stop, Alarm, KillInLargeWrites, TornWrite, LostSnapshotFiles, LostDatabase];
        possible.extend([Restore, UnfinishedJoin]);
        if self.version + 1 < self.options.etcds.len() {
            possible.push(Upgrade);
        }
        let (ending, mut subject) = (*self.rng.pick(&possible), self.any_member());
        let mut revision = 0;
        self.cluster.converged().await?;
        println!("  at the end {ending:?}");
        match ending {
            Stop | LostSnapshotFiles | LostDatabase => self.stop(subject).await?,
            Alarm => self.alarm(AlarmAction::Activate).await?,
            KillInLargeWrites | TornWrite => revision = self.kill_in_large_writes().await?,
            Restore => self.restore().await?,
            Upgrade => self.upgrade_member(subject).await?,
            UnfinishedJoin => {
                subject = self.add_learner().await?;
                let reachable = *self.rng.pick(&[Reachable::Yes, Reachable::No]);
                begin_to_join(&mut self.cluster[subject], reachable).await?;
            }
        }
        self.kill_all()?;
        let dir = self.cluster[subject].data_dir();
        match ending {
            TornWrite => tear_log(&dir, self.rng)?,
            LostSnapshotFiles => lose_snapshot_files(&dir, self.rng)?,
            LostDatabase if self.rng.one_in(3) => fs::write(dir.join("member/snap/db"), "")?,
            LostDatabase => fs::remove_file(dir.join("member/snap/db"))?,
            _ => {}
        }
        Ok((subject, revision))
    }
}
