//! A backup as whoever restores sees it: which moments it has, and which pieces lead to one. Only reads.

use std::fmt;

use engine::Store;
use snapshot::Compacted;

use crate::catalog::{Catalog, Listed, histories};
use crate::head::Head;
use crate::remote::Remote;
use crate::replay::Replay;
use crate::{Error, Key, Location, Mark, Restored, Time};

/// Pieces that are fetched at once, and their bytes together unless there is only one.
const AT_ONCE: usize = 16;
const AT_ONCE_BYTES: u64 = 32 << 20;

/// A moment to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last one that was backed up.
    Newest,
    /// The last one at which this was the newest revision.
    Revision(i64),
    /// By the clock of the member that wrote the backup then.
    Time(Time),
}

/// Moments that follow each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// Whose they are.
    pub history: String,
    /// Where they begin.
    pub from: Mark,
    /// Where they end.
    pub to: Mark,
    /// Those between the two can't be restored.
    pub is_gap: bool,
    /// The key that was given, or the lack of one, does not fit its history.
    pub is_locked: bool,
}

/// The histories at a location.
pub struct Archive {
    remote: Remote,
    histories: Vec<History>,
}

/// The pieces that lead to a moment.
pub struct Plan<'a> {
    remote: &'a Remote,
    history: &'a str,
    target: Target,
    pieces: Vec<Listed>,
}

struct History {
    catalog: Catalog,
    /// Or the fault of it. Only the end of a history depends on it.
    head: Result<Head, String>,
    is_locked: bool,
}

impl Target {
    /// Whether a state comes after it.
    pub(crate) fn precedes(self, mark: Mark) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision < mark.revision,
            Target::Time(time) => time < mark.time,
        }
    }

    fn is_within(self, from: Mark, to: Mark) -> bool {
        match self {
            Target::Newest => true,
            Target::Revision(revision) => (from.revision..=to.revision).contains(&revision),
            Target::Time(time) => (from.time..=to.time).contains(&time),
        }
    }
}

impl Archive {
    /// Lists all histories, or only the one that is named.
    pub fn open(location: Location, key: Option<Key>, only: Option<&str>) -> Result<Archive, Error> {
        let remote = Remote::new(location, key)?;
        let names = histories(&remote)?;
        let chosen = names.iter().filter(|name| only.is_none_or(|only| only == *name));
        let histories = chosen.map(|name| History::read(&remote, name)).collect::<Result<Vec<_>, _>>()?;
        match (only, &remote.location) {
            (_, location) if names.is_empty() => Err(Error::NotCovered(format!(
                "{location} holds no backup: if it is the folder of one history, give its parent and --history"
            ))),
            (Some(only), location) if histories.is_empty() => Err(Error::NotCovered(format!(
                "{location} has no history {only:?}, but {}",
                names.join(", ")
            ))),
            _ => Ok(Archive { remote, histories }),
        }
    }

    /// What can be restored, and the gaps in it, as far as names tell.
    pub fn stretches(&self) -> Vec<Stretch> {
        self.histories.iter().flat_map(History::stretches).collect()
    }

    /// Heads that can't be read, and histories without a whole checkpoint.
    pub fn faults(&self) -> impl Iterator<Item = String> {
        self.histories.iter().flat_map(|history| {
            let unfounded =
                history.catalog.whole().next().is_none().then(|| history.unfounded(Target::Newest));
            history.head.clone().err().into_iter().chain(unfounded)
        })
    }

    /// Never guesses: a moment that several histories have is refused.
    pub fn plan(&self, target: Target) -> Result<Plan<'_>, Error> {
        let has_it = |history: &&History| {
            self.histories.len() == 1
                || history.stretches().iter().any(|stretch| target.is_within(stretch.from, stretch.to))
        };
        let planned = match self.histories.iter().filter(has_it).collect::<Vec<_>>()[..] {
            [history] => history.pieces(target).map(|pieces| (history, pieces)),
            [] => Err("no history has it".to_owned()),
            _ => Err("several histories have it: choose one with --history".to_owned()),
        };
        let (history, pieces) = planned.map_err(|why| {
            let stretches = self.stretches().into_iter().filter(|stretch| !stretch.is_gap);
            let lines = stretches
                .map(|Stretch { history, from, to, .. }| format!("\n  history {history} has {from} to {to}"));
            Error::NotCovered(format!("cannot restore {target}: {why}{}", lines.collect::<String>()))
        })?;
        Ok(Plan { remote: &self.remote, history: &history.catalog.history, target, pieces })
    }
}

impl Plan<'_> {
    /// The history that the moment is of.
    pub fn history(&self) -> &str {
        self.history
    }

    /// Where members that still write could add to the moment: the time that stands for it as it is now.
    pub fn open_end(&self) -> Option<Time> {
        let ends = self.pieces.iter().map(|(name, _)| name.end());
        let is_closed =
            matches!(self.target, Target::Time(_)) || ends.clone().any(|end| self.target.precedes(end));
        ends.map(|end| end.time).max().filter(|_| !is_closed)
    }

    /// Brings the moment into a store that has nothing, durably. After an error the store is of no use.
    pub fn restore(&self, store: &mut Store, compacted: Compacted) -> Result<Restored, Error> {
        let (mut replay, mut left) = (Replay::new(store, self.target), &self.pieces[..]);
        while !left.is_empty() {
            let rooms = left
                .iter()
                .take(AT_ONCE)
                .scan(AT_ONCE_BYTES, |room, (_, bytes)| room.checked_sub(*bytes).map(|rest| *room = rest));
            let (now, later) = left.split_at(rooms.count().max(1));
            let names: Vec<String> = now.iter().map(|(name, _)| name.below(self.history)).collect();
            for ((name, _), contents) in now.iter().zip(self.remote.get_all(&names)) {
                replay.piece(self.history, *name, &contents?)?;
            }
            left = later;
        }
        replay.finish(compacted)
    }
}

impl History {
    fn read(remote: &Remote, name: &str) -> Result<History, Error> {
        // The head first: while a member writes, all that it speaks of is then in the list.
        let head = match Head::read(remote, name) {
            Err(fault @ Error::Piece { .. }) => Err(fault.to_string()),
            other => Ok(other?),
        };
        let is_locked = head.is_err() && remote.is_of_other_key(&Head::name(name))?;
        Ok(History { head, is_locked, catalog: Catalog::read(remote, name)? })
    }

    /// The newest state that is known to have been.
    fn end(&self) -> Mark {
        self.catalog.log_end().max(self.head.as_ref().ok().map(|head| head.end)).unwrap_or_default()
    }

    /// The last state lasts as long as the head says.
    fn prolong(&self, mark: Mark) -> Mark {
        self.head.as_ref().ok().filter(|head| head.end.is_same(mark)).map_or(mark, |head| head.end.max(mark))
    }

    fn stretches(&self) -> Vec<Stretch> {
        let (spans, mut stretches) = (self.catalog.spans(), Vec::new());
        let mut add = |from, to, is_gap| {
            stretches.push(Stretch {
                history: self.catalog.history.clone(),
                from,
                to,
                is_gap,
                is_locked: self.is_locked,
            })
        };
        for (number, &(from, to)) in spans.iter().enumerate() {
            add(from, self.prolong(to), false);
            let next = spans.get(number + 1).map_or_else(|| self.end(), |(next, _)| *next);
            // A checkpoint may be ahead of a log that is still on its way.
            if self.end().index > to.index {
                add(to, next, true);
            }
        }
        stretches
    }

    fn pieces(&self, target: Target) -> Result<Vec<Listed>, String> {
        let checkpoint = self.catalog.whole().rfind(|checkpoint| !target.precedes(checkpoint.at));
        let checkpoint = checkpoint.ok_or_else(|| self.unfounded(target))?;
        let (mut pieces, mut at) = (checkpoint.parts.clone(), checkpoint.at);
        for piece in self.catalog.chain(at) {
            pieces.push(piece);
            at = piece.0.end();
            if target.precedes(at) {
                return Ok(pieces);
            }
        }
        if target != Target::Newest && target.is_within(checkpoint.at, self.prolong(at)) {
            return Ok(pieces);
        }
        if at.index < self.end().index {
            let (history, index) = (&self.catalog.history, at.index);
            return Err(format!("there is a gap after {at}: piece {history}/log/{index:012}-* is missing"));
        }
        match (target, &self.head) {
            (Target::Newest, Ok(_)) => Ok(pieces),
            (Target::Newest | Target::Time(_), Err(fault)) => Err(fault.clone()),
            _ => Err(
                "the backup ends before it; without --to-revision and --to-time the newest state is restored"
                    .to_owned(),
            ),
        }
    }

    /// Why there is no checkpoint to begin with.
    fn unfounded(&self, target: Target) -> String {
        let Catalog { history, checkpoints, .. } = &self.catalog;
        match checkpoints.iter().rfind(|one| !target.precedes(one.at)).and_then(|one| one.missing()) {
            Some(part) => format!("piece {} is missing", part.below(history)),
            None if checkpoints.is_empty() => {
                format!("{history}/checkpoint/* is missing, or not written yet")
            }
            None => "the backup begins after it".to_owned(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Newest => f.write_str("the newest state"),
            Target::Revision(revision) => write!(f, "revision {revision}"),
            Target::Time(time) => time.fmt(f),
        }
    }
}
