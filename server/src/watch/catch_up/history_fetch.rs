//! Loads the history for a stream's next slice on a fetch thread, if it is not in the page cache.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use engine::{KeyRange, Revision, View};
use net::front::grpc::StreamWaker;
use state::watch_index::Index;

use crate::fetch_threads::FetchThreads;
use crate::watch::events::StoredEvent;
use crate::watch::large_revision;
use crate::watch::stream_state::Watcher;

/// A fetch ends with the revision that reaches one of these, or after one slice of a large revision.
const MAX_FETCHED_RECORDS: usize = 4096;
const MAX_FETCHED_BYTES: usize = 2 << 20;
const MAX_FETCHED_PREVIOUS_VALUES: usize = 128;

pub(in crate::watch) struct HistoryFetch {
    pub(in crate::watch) from: Revision,
    until: Arc<OnceLock<i64>>,
}

impl HistoryFetch {
    /// Wakes the stream at the end.
    pub(in crate::watch) fn start<'w>(
        threads: &FetchThreads,
        view: View,
        waker: &StreamWaker,
        from: Revision,
        watchers: impl Iterator<Item = &'w Watcher>,
    ) -> HistoryFetch {
        let with_previous: Vec<_> =
            watchers.filter(|watcher| watcher.previous).map(|watcher| watcher.range.clone()).collect();
        let until = Arc::new(OnceLock::new());
        let (result, waker) = (Arc::clone(&until), waker.clone());
        threads.run(Some(waker.call_id()), move || {
            // The slice meets the same error, and reports it.
            result.get_or_init(|| load(&view.for_random_reads(), from, &with_previous).unwrap_or(i64::MAX));
            waker.wake();
        });
        HistoryFetch { from, until }
    }

    /// The last revision that was loaded; `None` while the fetch runs.
    pub(in crate::watch) fn until(&self) -> Option<i64> {
        self.until.get().copied()
    }
}

fn load(view: &View, from: Revision, with_previous: &[KeyRange]) -> Result<i64, engine::Error> {
    let mut index = Index::default();
    with_previous.iter().for_each(|range| _ = index.register(range, ()));
    let mut changes = view.contents().changes_from(from);
    let (mut records, mut bytes, mut until, mut replacing) = (0, 0, from.main, Vec::new());
    while let Some(change) = changes.try_next()? {
        let is_full = records >= MAX_FETCHED_RECORDS
            || bytes >= MAX_FETCHED_BYTES
            || replacing.len() >= MAX_FETCHED_PREVIOUS_VALUES;
        let first_sub = if change.revision.main == from.main { from.sub } else { 0 };
        let is_past_slice = change.revision.sub - first_sub > large_revision::MAX_RECORDS;
        if is_past_slice || (is_full && change.revision.main > until) {
            break;
        }
        until = change.revision.main;
        records += 1;
        bytes += change.record.plain_len()?;
        view.contents().read_dictionary_of(view.contents().record_of_change(&change)?)?;
        if index.try_stab(change.key, ControlFlow::Break).is_break() {
            replacing.push(change);
        }
    }
    for changes in replacing.chunks(MAX_FETCHED_PREVIOUS_VALUES) {
        view.contents().fetch_each(changes.to_vec(), |contents, change| {
            StoredEvent::with_previous(change, contents)?.read_dictionaries(contents)
        });
    }
    Ok(until)
}
