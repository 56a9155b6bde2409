//! The read-only view of a backup: its histories, and the objects needed to restore a target.

use std::sync::Arc;
use std::time::Duration;

use engine::Store;
use state::snapshot::Compacted;

use crate::backup::backoff::RetryPolicy;
use crate::backup::catalog::{Listed, fetch_each, histories};
use crate::backup::changes::ChangeLog;
use crate::backup::clock::{self, Clock};
use crate::backup::history::{ClockJumps, History, HistoryRange};
use crate::backup::location::Location;
use crate::backup::object::Key;
use crate::backup::point::{Target, Time};
use crate::backup::remote::Remote;
use crate::backup::replay::{Replay, Restored};
use crate::backup::verify::{Verified, verify};
use crate::backup::{Error, Result};

/// A restore retries each request for this long.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_secs(10 * 60);

/// All histories at a location.
pub struct Archive {
    remote: Remote,
    clock: Arc<dyn Clock>,
    histories: Vec<History>,
    jumps: ClockJumps,
}

/// The objects needed to restore a target.
pub struct Plan<'a> {
    remote: &'a Remote,
    history: &'a History,
    /// In history time.
    target: Target,
    objects: Vec<Listed>,
}

impl Archive {
    /// Lists all histories, or only the named one. While requests to the store are being retried, `note` gets a line
    /// every few seconds.
    pub fn open(location: Location, key: Option<Key>, only: Option<&str>, note: fn(&str)) -> Result<Archive> {
        let remote = Remote::new(location, key, RetryPolicy::new(clock::system(), RETRY_PERIOD, note))?;
        Archive::read(remote, clock::system(), only)
    }

    pub(crate) fn read(remote: Remote, clock: Arc<dyn Clock>, only: Option<&str>) -> Result<Archive> {
        let names = histories(&remote)?;
        let chosen = names.iter().filter(|name| only.is_none_or(|only| only == *name));
        let histories = chosen.map(|name| History::read(&remote, name)).collect::<Result<Vec<_>>>()?;
        match (only, &remote.location) {
            (_, location) if names.is_empty() => Err(Error::NotCovered(format!(
                "{location} holds no backup: if it is the directory of one history, give its parent and --history"
            ))),
            (Some(only), location) if histories.is_empty() => Err(Error::NotCovered(format!(
                "{location} has no history {only:?}, but {}",
                names.join(", ")
            ))),
            _ => Ok(Archive { remote, clock, histories, jumps: ClockJumps::Reject }),
        }
    }

    /// Makes [`Archive::plan`] take a time as the writer's clock last showed it, even if that clock jumped.
    #[must_use]
    pub fn ignoring_clock_jumps(self) -> Archive {
        Archive { jumps: ClockJumps::Ignore, ..self }
    }

    /// The restorable ranges and the gaps, judging by object names only.
    pub fn ranges(&self) -> Vec<HistoryRange> {
        self.histories.iter().flat_map(History::ranges).collect()
    }

    /// The cluster that wrote a history. `None` if its head cannot be read.
    pub fn cluster_id(&self, history: &str) -> Option<u64> {
        self.histories.iter().find(|one| one.name() == history)?.cluster_id()
    }

    /// The changes of keys in a history. `None` if there is no such history.
    pub fn change_log(&self, history: &str) -> Option<ChangeLog<'_>> {
        let history = self.histories.iter().find(|one| one.name() == history)?;
        Some(ChangeLog { remote: &self.remote, history })
    }

    /// Describes unreadable heads, histories without a complete checkpoint, and jumps of the writers' clocks.
    pub fn faults(&self) -> impl Iterator<Item = String> {
        self.histories.iter().flat_map(History::faults)
    }

    /// Selects the objects for `target`. Rejects a target that may mean several histories, and a time that a jump of
    /// the writer's clock puts in doubt.
    pub fn plan(&self, target: Target) -> Result<Plan<'_>> {
        let planned = self.choose_history(target).and_then(|history| {
            let (target, objects) = history.plan(target, self.jumps, &*self.clock)?;
            Ok(Plan { remote: &self.remote, history, target, objects })
        });
        planned.map_err(|why| {
            let ranges = self.ranges().into_iter().filter(|range| !range.is_gap);
            let lines = ranges.map(|HistoryRange { history, from, to, .. }| {
                let cluster = self.cluster_id(&history).map(|id| format!(", of cluster {id:x}"));
                format!("\n  history {history} has {from} to {to}{}", cluster.unwrap_or_default())
            });
            Error::NotCovered(format!("cannot restore {target}: {why}{}", lines.collect::<String>()))
        })
    }

    /// Reads every object that a restore may need, and reports on each history, oldest first. `progress` gets the
    /// stored bytes that were read of the current history, and their total. Fails only if the store does.
    pub fn verify(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<Vec<Verified>> {
        self.histories.iter().map(|history| verify(&self.remote, history, &*self.clock, progress)).collect()
    }

    fn choose_history(&self, target: Target) -> Result<&History, String> {
        let contains_target = |history: &&History| self.histories.len() == 1 || history.may_contain(target);
        let chosen = match self.histories.iter().filter(contains_target).collect::<Vec<_>>()[..] {
            [history] => history,
            [] => return Err("no history has it".to_owned()),
            _ => return Err("several histories have it: choose one with --history".to_owned()),
        };
        // Clusters with the same initial configuration have the same ID.
        let is_of_other_cluster = |other: &History| {
            let ids = chosen.cluster_id().zip(other.cluster_id());
            other.name() != chosen.name()
                && ids.is_some_and(|(one, two)| one != two || chosen.overlaps(other))
        };
        match self.histories.iter().any(is_of_other_cluster) {
            true => Err("several clusters have written to this URL: choose one with --history".to_owned()),
            false => Ok(chosen),
        }
    }
}

impl Plan<'_> {
    /// The history that contains the target.
    pub fn history(&self) -> &str {
        self.history.name()
    }

    /// If a running writer could still change what the target means, returns a time that pins its current meaning.
    pub fn open_end(&self) -> Option<Time> {
        let ends = self.objects.iter().map(|(name, _)| name.end());
        let is_closed =
            matches!(self.target, Target::Time(_)) || ends.clone().any(|end| self.target.precedes(end));
        ends.map(|end| end.time).max().filter(|_| !is_closed).map(|time| self.history.timeline.to_wall(time))
    }

    /// Restores the target into an empty store, durably. Discard the store after an error.
    pub fn restore(&self, store: &mut Store, compacted: Compacted) -> Result<Restored> {
        self.restore_with_progress(store, compacted, &mut |_| ())
    }

    /// The stored bytes of the objects that a restore reads.
    pub fn bytes(&self) -> u64 {
        self.objects.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add)
    }

    /// Like [`Plan::restore`]. After each object, `progress` gets the part of [`Plan::bytes`] that is restored.
    pub fn restore_with_progress(
        &self,
        store: &mut Store,
        compacted: Compacted,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored> {
        let mut replay = Replay::new(store, self.target, &self.history.timeline);
        let (mut sizes, mut done) = (self.objects.iter().map(|(_, bytes)| *bytes), 0_u64);
        let applied = fetch_each(self.remote, self.history(), &self.objects, &mut |name, contents| {
            replay.apply_object(self.history(), name, &contents?)?;
            done = done.saturating_add(sizes.next().unwrap_or(0));
            progress(done);
            Ok(())
        });
        replay.wait_for_writes().and(applied)?;
        replay.finish(compacted)
    }
}
