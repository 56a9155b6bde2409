//! What a history has, by the names of its pieces alone. Other names are left alone.

use std::time::Duration;

use crate::remote::Remote;
use crate::{Error, Mark, Time, piece};

/// What a name below a history says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// One of the parts of a checkpoint, counted from 0.
    Part { at: Mark, number: usize, is_last: bool },
    /// The entries after one state up to another.
    Log { from: Mark, to: Mark },
}

/// A name and the bytes that are stored under it.
pub(crate) type Listed = (Name, u64);

pub(crate) struct Catalog {
    pub(crate) history: String,
    /// Oldest first, also those that lack parts.
    pub(crate) checkpoints: Vec<Checkpoint>,
    log: Vec<Listed>,
}

pub(crate) struct Checkpoint {
    pub(crate) at: Mark,
    pub(crate) parts: Vec<Listed>,
}

/// A name that no other history has: `20260131T140500Z-1f2e3d4c`.
pub(crate) fn new_history() -> Result<String, Error> {
    let [a, b, c, d, ..] = piece::random()?;
    Ok(format!("{}-{:08x}", Time::now().date().format("%Y%m%dT%H%M%SZ"), u32::from_be_bytes([a, b, c, d])))
}

pub(crate) fn is_history(name: &str) -> bool {
    name.replace(|c: char| c.is_ascii_hexdigit(), "0") == "00000000T000000Z-00000000"
}

/// Oldest first.
pub(crate) fn histories(remote: &Remote) -> Result<Vec<String>, Error> {
    let mut names = remote.folders()?;
    names.retain(|name| is_history(name));
    names.sort_unstable();
    Ok(names)
}

impl Name {
    pub(crate) fn below(self, history: &str) -> String {
        match self {
            Name::Part { at, number, is_last } => {
                format!(
                    "{history}/checkpoint/{}_{number:06}{}",
                    at.name(),
                    if is_last { "-last" } else { "" }
                )
            }
            Name::Log { from, to } => format!("{history}/log/{}_{}", from.name(), to.name()),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (history, rest) = text.split_once('/')?;
        let (kind, rest) = rest.split_once('/')?;
        let (first, second) = rest.split_once('_')?;
        let at = Mark::from_name(first)?;
        let name = match kind {
            "log" => Name::Log { from: at, to: Mark::from_name(second)? },
            _ => Name::Part {
                at,
                number: second.split('-').next()?.parse().ok()?,
                is_last: second.contains('-'),
            },
        };
        (name.below(history) == text).then_some(name)
    }

    /// The state that it leads to.
    pub(crate) fn end(self) -> Mark {
        let (Name::Part { at: end, .. } | Name::Log { to: end, .. }) = self;
        end
    }
}

impl Checkpoint {
    /// The first part that is not there.
    pub(crate) fn missing(&self) -> Option<Name> {
        let part = |number, is_last| Name::Part { at: self.at, number, is_last };
        let sound = self
            .parts
            .iter()
            .enumerate()
            .take_while(|(number, (name, _))| *name == part(*number, false))
            .count();
        (!matches!(self.parts[sound..], [(name, _)] if name == part(sound, true))).then(|| part(sound, false))
    }

    fn was_finished(&self) -> bool {
        matches!(self.parts.last(), Some((Name::Part { is_last: true, .. }, _)))
    }
}

impl Catalog {
    pub(crate) fn read(remote: &Remote, history: &str) -> Result<Catalog, Error> {
        let mut log = remote.list(history, |name, bytes| Some((Name::parse(name)?, bytes)))?;
        log.sort_unstable();
        let parts: Vec<Listed> = log.extract_if(.., |(name, _)| matches!(name, Name::Part { .. })).collect();
        let checkpoints = parts.chunk_by(|(one, _), (next, _)| one.end() == next.end());
        let checkpoints =
            checkpoints.map(|parts| Checkpoint { at: parts[0].0.end(), parts: parts.to_vec() }).collect();
        Ok(Catalog { history: history.to_owned(), checkpoints, log })
    }

    /// The checkpoints that have all of their parts.
    pub(crate) fn whole(&self) -> impl DoubleEndedIterator<Item = &Checkpoint> {
        self.checkpoints.iter().filter(|checkpoint| checkpoint.missing().is_none())
    }

    /// The pieces that go on from a state, as far as there is no gap. They may overlap.
    pub(crate) fn chain(&self, start: Mark) -> impl Iterator<Item = Listed> {
        let mut at = start.index;
        self.log.iter().copied().filter(move |(name, _)| {
            let goes_on = matches!(name, Name::Log { from, to } if (from.index..to.index).contains(&at));
            if goes_on {
                at = name.end().index;
            }
            goes_on
        })
    }

    /// Where the log leads from a state.
    pub(crate) fn reach(&self, start: Mark) -> Mark {
        self.chain(start).last().map_or(start, |(name, _)| name.end())
    }

    /// The newest state that the log speaks of, whether it can be reached or not.
    pub(crate) fn log_end(&self) -> Option<Mark> {
        self.log.iter().map(|(name, _)| name.end()).max()
    }

    /// First and last state of each stretch that can be restored.
    pub(crate) fn spans(&self) -> Vec<(Mark, Mark)> {
        let mut spans: Vec<(Mark, Mark)> = Vec::new();
        for &Checkpoint { at, .. } in self.whole() {
            match spans.last_mut() {
                Some((_, end)) if at.index <= end.index => *end = at.max(*end),
                _ => spans.push((at, self.reach(at))),
            }
        }
        spans
    }

    /// What no moment within `retention` needs, and checkpoints that writers up to `term` have given up.
    pub(crate) fn useless(&self, retention: Duration, term: u64) -> Vec<String> {
        let oldest = self.whole().rfind(|checkpoint| checkpoint.at.time.age() >= retention);
        let oldest = oldest.map_or_else(Mark::default, |checkpoint| checkpoint.at);
        let checkpoints = self
            .checkpoints
            .iter()
            .filter(|one| one.at < oldest || !one.was_finished() && one.at.term <= term);
        let log = self.log.iter().filter(|(name, _)| name.end().index <= oldest.index);
        checkpoints.flat_map(|one| &one.parts).chain(log).map(|(name, _)| name.below(&self.history)).collect()
    }
}
