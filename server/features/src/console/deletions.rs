//! The recent deletions, from the member's history. `gravenctl deleted` groups them with the same [`Finder`].

use std::cmp::Reverse;

use engine::{ChangeKind, ChangeRef, Contents, Error, Head, KeyRange};
use net::front::Pacer;
use net::front::grpc::Status;
use server_base::admin_api::gravenpb::{DeletionSummary, DeletionsRequest, DeletionsResponse, TimeBounds};
use server_base::kubernetes::{Change, DEFAULT_ROOT, Deletion, Detail, Finder, Previous};

use crate::console::bounds::{MAX_BUDGET_MS, check_revision, check_rows, row_limit, time_limit};
use crate::console::budget::Budget;

/// A finder reads forward, but the newest deletions matter most. So the scan repeats with more revisions each time.
const FIRST_WINDOW_REVISIONS: i64 = 1024;
const WINDOW_FACTOR: i64 = 8;
/// A deletion in this first fraction of a window may have begun before it.
const MARGIN_DIVISOR: i64 = 8;
/// The changes of one revision that are in memory at a time.
const BATCH_CHANGES: usize = 16;
/// Looking up and decoding a change costs about as much as searching this many bytes.
const READ_COST_BYTES: usize = 2048;
const BATCH_TIMES: i64 = 1024;
const MAX_TITLE_CHARS: usize = 1024;

/// Rejects a request that is beyond the limits.
pub fn check_deletions(request: &DeletionsRequest) -> Result<(), Status> {
    check_revision("revision", request.revision)?;
    check_rows(request.limit)
}

/// `readable` has disjoint ranges, in order. `times` tells when the member applied some revisions. The response has no
/// header.
pub async fn deletions(
    contents: Contents<'_>,
    readable: &[KeyRange],
    request: &DeletionsRequest,
    times: impl Fn(Vec<i64>) -> Vec<TimeBounds>,
    pacer: Pacer,
) -> Result<DeletionsResponse, Error> {
    find(contents, readable, request, times, Budget::start(time_limit(MAX_BUDGET_MS), pacer).await).await
}

async fn find(
    contents: Contents<'_>,
    readable: &[KeyRange],
    request: &DeletionsRequest,
    times: impl Fn(Vec<i64>) -> Vec<TimeBounds>,
    mut budget: Budget,
) -> Result<DeletionsResponse, Error> {
    let (oldest, end) = (contents.compact_revision().max(1) + 1, contents.revision() + 1);
    let (mut response, mut window) = (None, FIRST_WINDOW_REVISIONS);
    loop {
        let first = end.saturating_sub(window).max(oldest);
        let mut scan = Scan::new(&times);
        let is_complete = scan.run(contents, readable, first, &mut budget).await?;
        if !is_complete && let Some(shorter) = response {
            return Ok(shorter);
        }
        let whole_from = match (is_complete, first == oldest) {
            (false, _) => end,
            (true, false) => first + window / MARGIN_DIVISOR,
            (true, true) => first,
        };
        let found = summarize(scan.finder.finish().deletions, request, whole_from);
        let found = DeletionsResponse { first_revision: first, is_incomplete: !is_complete, ..found };
        if !is_complete || first == oldest {
            return Ok(found);
        }
        response = Some(found);
        window = window.saturating_mul(WINDOW_FACTOR);
    }
}

/// A deletion that begins before `whole_from` gets no ID, because its undo could miss a part.
fn summarize(mut found: Vec<Deletion>, request: &DeletionsRequest, whole_from: i64) -> DeletionsResponse {
    found.retain(|deletion| request.revision == 0 || deletion.covers(&request.key, request.revision));
    let summary = |deletion: &Deletion| {
        let is_whole = !deletion.is_partial && deletion.id.revision >= whole_from;
        DeletionSummary {
            id: if is_whole { deletion.id.to_string() } else { String::new() },
            revision: deletion.id.revision,
            time_ms: deletion.time_ms.unwrap_or(0),
            kind: deletion.kind().to_owned(),
            title: deletion.title().chars().take(MAX_TITLE_CHARS).collect(),
            keys: deletion.keys,
            is_recreated: deletion.is_recreated,
        }
    };
    let rows = row_limit(request.limit);
    let omitted = found.len().saturating_sub(rows) as u64;
    // An application that deletes single keys must not hide the deletion of a namespace.
    found.sort_by_key(|one| {
        Reverse((!one.is_recreated, one.prefix.is_none() || one.keys > 1, one.id.revision))
    });
    found.truncate(rows);
    found.sort_by_key(|one| Reverse(one.id.revision));
    DeletionsResponse {
        omitted,
        deletions: found.iter().map(summary).collect(),
        ..DeletionsResponse::default()
    }
}

/// A [`Change`] with its own bytes.
struct CopiedChange {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    previous: Option<(Vec<u8>, Head)>,
}

impl CopiedChange {
    /// Copies only what a finder needs.
    fn read(
        contents: Contents<'_>,
        change: &ChangeRef<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<Self>, Error> {
        let (key, revision) = (change.key.to_vec(), change.revision.main);
        let mut value = None;
        if change.kind == ChangeKind::Put {
            let Some(item) = contents.get(change.key, revision)? else { return Ok(None) };
            let new = item.read_key_value(buffer)?;
            if !Change::is_relevant(Some(&new.value), new.head.version) {
                // It tells the finder only that the key exists.
                return Ok(Some(CopiedChange { key, value: Some(Vec::new()), previous: None }));
            }
            value = Some(new.value.to_vec());
        }
        let mut previous = None;
        if let Some(item) = contents.get(change.key, revision - 1)? {
            let old = item.read_key_value(buffer)?;
            previous = Some((old.value.to_vec(), old.head));
        }
        Ok(Some(CopiedChange { key, value, previous }))
    }

    fn as_change(&self) -> Change<'_> {
        let previous = self.previous.as_ref().map(|(value, head)| {
            let Head { lease, create, modified, version, .. } = *head;
            Previous { value, lease, create_revision: create, mod_revision: modified, version }
        });
        Change { key: &self.key, value: self.value.as_deref(), previous }
    }
}

struct Scan<'t> {
    finder: Finder,
    /// The revision of `pending`.
    revision: i64,
    pending: Vec<CopiedChange>,
    fetch_times: &'t dyn Fn(Vec<i64>) -> Vec<TimeBounds>,
    /// Those of the revisions from `first_timed` on.
    times: Vec<TimeBounds>,
    first_timed: i64,
}

impl<'t> Scan<'t> {
    fn new(fetch_times: &'t dyn Fn(Vec<i64>) -> Vec<TimeBounds>) -> Scan<'t> {
        let finder = Finder::new(DEFAULT_ROOT, Detail::Summary);
        Scan { finder, revision: 0, pending: Vec::new(), fetch_times, times: Vec::new(), first_timed: 0 }
    }

    /// Returns whether it has reached the end of the history.
    async fn run(
        &mut self,
        contents: Contents<'_>,
        readable: &[KeyRange],
        first: i64,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let (mut stored, mut buffer) = (contents.changes(first), Vec::new());
        while let Some(change) = stored.try_next()? {
            if budget.is_spent() || self.finder.is_full() {
                return Ok(false);
            }
            if change.revision.main != self.revision {
                self.add(self.pending.len());
                self.revision = change.revision.main;
            } else if self.pending.len() >= BATCH_CHANGES {
                // A change that comes alone would count as a write of the API server.
                self.add(self.pending.len() - 2);
            }
            let candidates = &readable[..readable.partition_point(|range| range.start[..] <= *change.key)];
            if candidates.last().is_some_and(|range| range.contains(change.key)) {
                self.pending.extend(CopiedChange::read(contents, &change, &mut buffer)?);
            }
            budget.spend(READ_COST_BYTES).await;
        }
        self.add(self.pending.len());
        Ok(true)
    }

    /// Passes the first `count` pending changes to the finder.
    fn add(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        if self.revision >= self.first_timed + self.times.len() as i64 {
            self.first_timed = self.revision;
            self.times = (self.fetch_times)((self.revision..self.revision + BATCH_TIMES).collect());
        }
        let bounds = self.times.get((self.revision - self.first_timed) as usize);
        let time_ms = bounds
            .filter(|bounds| bounds.earliest_ms > 0)
            .map(|bounds| bounds.latest_ms)
            .filter(|time_ms| *time_ms > 0);
        let changes: Vec<_> = self.pending[..count].iter().map(CopiedChange::as_change).collect();
        self.finder.add(self.revision, time_ms, &changes);
        self.pending.drain(..count);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::console::test_store::{TestStore, pacer};

    const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data";

    async fn list(store: &TestStore, readable: KeyRange, request: DeletionsRequest) -> DeletionsResponse {
        let time = |revision| TimeBounds { earliest_ms: 1, latest_ms: revision * 10_000 };
        let times = |revisions: Vec<i64>| revisions.into_iter().map(time).collect();
        let budget = Budget::start(Duration::from_secs(3600), pacer()).await;
        find(store.contents(), &[readable], &request, times, budget).await.unwrap()
    }

    /// The claim's deletion has the revisions 3 and 4, and that of `/app/` has 6.
    fn history() -> TestStore {
        let mut store = TestStore::empty();
        for metadata in ["", r#""deletionTimestamp":"2026-01-31T14:05:00Z""#] {
            let claim =
                format!(r#"{{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{{{metadata}}}}}"#);
            store.write(&[(CLAIM, Some(&claim))]);
        }
        store.write(&[(CLAIM, None)]);
        let keys = Vec::from_iter((0..2 * BATCH_CHANGES + 1).map(|number| format!("/app/{number}")));
        for value in [Some("v"), None] {
            store.write(&Vec::from_iter(keys.iter().map(|key| (&key[..], value))));
        }
        store
    }

    #[tokio::test]
    async fn a_deletion_begins_with_its_timestamp_and_needs_the_right_to_read() {
        let store = history();
        let found = list(&store, KeyRange::all(), DeletionsRequest::default()).await;
        let rows = found.deletions.iter().map(|one| (&one.title[..], one.keys, one.time_ms, &one.id[..2]));
        assert_eq!(
            Vec::from_iter(rows),
            [("keys below /app/", 33, 60_000, "6-"), ("shop/persistentvolumeclaims/data", 1, 30_000, "3-")]
        );
        let of_removal = DeletionsRequest { key: CLAIM.into(), revision: 4, limit: 0 };
        assert_eq!(list(&store, KeyRange::all(), of_removal).await.deletions, found.deletions[1..]);
        let newest = list(&store, KeyRange::all(), DeletionsRequest { limit: 1, ..Default::default() }).await;
        assert_eq!((&newest.deletions[..], newest.omitted), (&found.deletions[..1], 1));
        let readable = list(&store, KeyRange::prefix(b"/app/"), DeletionsRequest::default()).await;
        assert_eq!(readable.deletions, found.deletions[..1]);
    }

    #[tokio::test]
    async fn single_keys_are_left_out_first() {
        let mut store = history();
        [Some(""), None].into_iter().for_each(|value| store.write(&[("lock", value)]));
        let found = list(&store, KeyRange::all(), DeletionsRequest { limit: 2, ..Default::default() }).await;
        assert_eq!(
            (Vec::from_iter(found.deletions.iter().map(|one| one.revision)), found.omitted),
            (vec![6, 3], 1)
        );
    }

    #[tokio::test]
    async fn a_long_history_is_read_to_its_beginning_unless_the_budget_is_spent() {
        let (mut store, request) = (history(), DeletionsRequest::default());
        (0..FIRST_WINDOW_REVISIONS).for_each(|_| store.write(&[("k", Some(""))]));
        let found = list(&store, KeyRange::all(), request.clone()).await;
        assert_eq!((found.deletions.len(), found.first_revision, found.is_incomplete), (2, 2, false));
        let spent = Budget::start(Duration::ZERO, pacer()).await;
        let found =
            find(store.contents(), &[KeyRange::all()], &request, |_| Vec::new(), spent).await.unwrap();
        assert!(found.is_incomplete && found.first_revision == 7, "{found:?}");
    }

    #[tokio::test]
    async fn a_deletion_that_began_before_the_compaction_has_no_id() {
        let mut store = history();
        store.compact(3);
        let found = list(&store, KeyRange::all(), DeletionsRequest::default()).await;
        let has_id = found.deletions.iter().map(|deletion| !deletion.id.is_empty());
        assert_eq!((Vec::from_iter(has_id), found.first_revision), (vec![true, false], 4));
    }
}
