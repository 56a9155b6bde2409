//! Reads the changes of keys from a history's log, without restoring it.

use std::ops::RangeInclusive;

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use prost::Message as _;

use crate::backup::catalog::{Listed, Name, fetch_each};
use crate::backup::effects::{Effect, Entry, Source};
use crate::backup::history::History;
use crate::backup::point::Time;
use crate::backup::remote::Remote;
use crate::backup::{Error, Result};

/// The log of one history. Unlike the cluster's history, it is not affected by compactions.
pub struct ChangeLog<'a> {
    pub(crate) remote: &'a Remote,
    pub(crate) history: &'a History,
}

impl ChangeLog<'_> {
    /// A revision that the writer had applied before its clock first showed `time`. 0 if the log begins later.
    pub fn revision_before(&self, time: Time) -> i64 {
        let points = self.history.catalog.log_spans().flat_map(|(from, to)| [from, to]);
        let earlier = points.take_while(|point| self.history.shown(*point).time < time);
        earlier.map(|point| point.revision).max().unwrap_or(0)
    }

    /// Passes the events of each revision after `after`, up to `until`, to `each`, with the period in which the writer
    /// applied it. Returns the revisions that the log lacks.
    pub fn read(
        &self,
        after: i64,
        until: i64,
        each: &mut dyn FnMut(&[Event], RangeInclusive<Time>),
    ) -> Result<Vec<RangeInclusive<i64>>> {
        // Revision 1 is the empty store.
        let mut seen = after.max(1);
        let (objects, gaps) = self.objects(seen, until);
        fetch_each(self.remote, self.history.name(), &objects, &mut |name, contents| {
            let Name::Log { from, to } = name else { return Ok(()) };
            let malformed = || Error::object(&name.path(self.history.name()), "is garbled");
            let contents = contents?;
            let mut rest = &contents[..];
            while seen < to.revision.min(until) {
                let Entry { point, source, effects } = Entry::decode(&mut rest).ok_or_else(malformed)?;
                let events = events(effects, seen + 1..=until).ok_or_else(malformed)?;
                let earliest = self.history.shown(if source == Source::Live { point } else { from }).time;
                let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
                for events in events.chunk_by(|one, next| revision(one) == revision(next)) {
                    each(events, earliest..=self.history.shown(point).time);
                }
                seen = seen.max(point.revision);
            }
            Ok(())
        })?;
        Ok(gaps)
    }

    /// The objects with these revisions, which may overlap, and the gaps between them.
    fn objects(&self, mut after: i64, until: i64) -> (Vec<Listed>, Vec<RangeInclusive<i64>>) {
        let (mut objects, mut gaps) = (Vec::new(), Vec::new());
        for &(name, bytes) in &self.history.catalog.log {
            if let Name::Log { from, to } = name
                && after.max(from.revision) < until.min(to.revision)
            {
                gaps.push(after + 1..=from.revision);
                objects.push((name, bytes));
                after = to.revision;
            }
        }
        gaps.push(after.saturating_add(1)..=until);
        gaps.retain(|gap| !gap.is_empty());
        (objects, gaps)
    }
}

/// `None` if the effects are malformed.
fn events(mut effects: &[u8], revisions: RangeInclusive<i64>) -> Option<Vec<Event>> {
    let mut events = Vec::new();
    while !effects.is_empty() {
        if let Effect::Record(record) = Effect::decode(&mut effects)?
            && revisions.contains(&record.revision.main)
            && !record.stored.is_empty()
        {
            let kv = KeyValue { mod_revision: record.revision.main, ..KeyValue::decode(record.stored).ok()? };
            let kind = if record.tombstone { EventType::Delete } else { EventType::Put };
            events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None });
        }
    }
    Some(events)
}
