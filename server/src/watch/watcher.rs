//! One watcher: its range, options and cursor.

use api::etcdserverpb::WatchCreateRequest;
use api::etcdserverpb::watch_create_request::FilterType;
use base::mutants::fault;
use engine::KeyRange;
use net::spans::Span;
use state::watch_index::Registration;

/// The cursor `next` alone defines what the watcher has yet to receive.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) range: KeyRange,
    pub(super) registration: Registration,
    /// The lowest main revision that was neither delivered nor skipped.
    pub(super) next: i64,
    /// A synced watcher gets events as they are posted. An unsynced one reads history from `next`.
    pub(super) synced: bool,
    /// The requested start revision, or 0 for "now". No progress is reported below it.
    pub(super) start: i64,
    pub(super) previous: bool,
    pub(super) fragment: bool,
    pub(super) progress: bool,
    /// Whether events were sent since the last tick of the progress timer.
    pub(super) active: bool,
    no_put: bool,
    no_delete: bool,
    /// The revision and index of this watcher's newest delivery, so that more events of that revision can join it.
    pub(super) open: Option<(i64, usize)>,
    /// Ends with the watcher.
    pub(super) span: Option<Span>,
}

impl Watcher {
    pub(super) fn new(range: KeyRange, request: &WatchCreateRequest, current: i64) -> Watcher {
        let filter = |kind: FilterType| request.filters.contains(&(kind as i32));
        let start = request.start_revision;
        let next = if start == 0 { current + 1 } else { start };
        fault!(Mutant::FutureWatchedEarly, let next = next.min(current + 1));
        Watcher {
            registration: Registration::default(),
            range,
            next,
            synced: next > current,
            start,
            previous: request.prev_kv,
            fragment: request.fragment,
            progress: request.progress_notify,
            active: false,
            no_put: filter(FilterType::Noput),
            no_delete: filter(FilterType::Nodelete),
            open: None,
            span: None,
        }
    }

    /// Whether the watcher receives a change of this revision and kind. The caller has checked the key.
    pub(super) fn accepts(&self, revision: i64, delete: bool) -> bool {
        let filtered = if delete { self.no_delete } else { self.no_put };
        !filtered && revision >= self.next
    }
}
