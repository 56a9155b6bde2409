//! The history of keys: the revisions that changed keys below a prefix, and the versions of one key.

use bytes::Bytes;
use engine::{ChangeKind, ChangeRef, Contents, Error, KeyRange};
use net::front::grpc::Status;
use net::front::{Pacer, grpc};
use server_base::admin_api::gravenpb::{
    ChangesRequest, ChangesResponse, HistoryRequest, HistoryResponse, KeyVersion, RevisionChange,
};

use crate::console::bounds::{
    MAX_CHANGE_PREFIX_BYTES, check_revision, check_rows, check_time, narrow, row_limit, time_limit,
};
use crate::console::budget::Budget;
use crate::console::is_secret;

/// The history can only be read forward, so the scan steps back by windows. They double from one revision to this many.
const MAX_WINDOW_REVISIONS: i64 = 128;

/// Rejects a request that is beyond the limits.
pub fn check_changes(request: &ChangesRequest) -> Result<(), Status> {
    check_revision("after_revision", request.after_revision)?;
    check_revision("before_revision", request.before_revision)?;
    check_rows(request.limit)?;
    check_time(request.budget_ms)
}

/// Goes back through the history until the limit or the budget is reached. `readable` has disjoint ranges, in order.
/// The response has no header.
pub async fn changes(
    contents: Contents<'_>,
    readable: &[KeyRange],
    request: &ChangesRequest,
    pacer: Pacer,
) -> Result<ChangesResponse, Error> {
    let mut budget = Budget::start(time_limit(request.budget_ms), pacer).await;
    let ranges = narrow(readable, &request.prefix, &Bytes::new());
    let compact_revision = contents.compact_revision().max(0);
    let first = request.after_revision.max(compact_revision).saturating_add(1);
    let mut end = match request.before_revision {
        0 => contents.revision() + 1,
        before => before.min(contents.revision() + 1),
    };
    let limit = row_limit(request.limit);
    let mut changes = Vec::new();
    let (first_end, mut window_revisions) = (end, 1);
    'windows: while end > first && changes.len() < limit && !budget.is_spent() {
        let start = first.max(end - window_revisions);
        window_revisions = MAX_WINDOW_REVISIONS.min(2 * window_revisions);
        let mut window = Vec::new();
        let mut stored = contents.changes(start);
        while let Some(change) = stored.try_next()? {
            budget.spend(0).await;
            // The first revision is always finished, so that each call makes progress.
            if budget.is_spent() && end < first_end {
                break 'windows;
            }
            if change.revision.main >= end {
                break;
            }
            let candidates = &ranges[..ranges.partition_point(|range| range.start[..] <= *change.key)];
            if candidates.last().is_some_and(|range| range.contains(change.key)) {
                add(&mut window, &change);
            }
        }
        changes.extend(window.into_iter().rev());
        end = start;
    }
    if changes.len() > limit {
        changes.truncate(limit);
        end = changes[limit - 1].revision;
    }
    Ok(ChangesResponse { header: None, changes, next: if end > first { end } else { 0 }, compact_revision })
}

fn add(revisions: &mut Vec<RevisionChange>, change: &ChangeRef<'_>) {
    let (puts, deletions) = if change.kind == ChangeKind::Put { (1, 0) } else { (0, 1) };
    match revisions.last_mut().filter(|last| last.revision == change.revision.main) {
        Some(last) => {
            let common = last.prefix.iter().zip(change.key).take_while(|(one, other)| one == other).count();
            last.prefix.truncate(common);
            last.is_key = false;
            last.puts += puts;
            last.deletions += deletions;
        }
        None => revisions.push(RevisionChange {
            revision: change.revision.main,
            prefix: Bytes::copy_from_slice(&change.key[..change.key.len().min(MAX_CHANGE_PREFIX_BYTES)]),
            is_key: change.key.len() <= MAX_CHANGE_PREFIX_BYTES,
            puts,
            deletions,
        }),
    }
}

/// Rejects a request that is beyond the limits.
pub fn check_history(request: &HistoryRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(grpc::EMPTY_KEY);
    }
    check_revision("before_revision", request.before_revision)?;
    check_rows(request.limit)
}

/// The key's changes, newest first, back to its state at the compact revision. The response has no header.
pub async fn history(
    contents: Contents<'_>,
    request: &HistoryRequest,
    pacer: Pacer,
) -> Result<HistoryResponse, Error> {
    // The limit bounds the time. The budget only adds the pauses.
    let mut budget = Budget::start(time_limit(0), pacer).await;
    let compact_revision = contents.compact_revision().max(0);
    let mut response = HistoryResponse {
        compact_revision,
        is_secret: is_secret(&request.key),
        ..HistoryResponse::default()
    };
    let mut at = match request.before_revision {
        0 => contents.revision(),
        before => contents.revision().min(before - 1),
    };
    while at >= compact_revision.max(1) {
        let version = match contents.get(&request.key, at)? {
            Some(item) => KeyVersion {
                revision: item.head.modified,
                is_deletion: false,
                create_revision: item.head.create,
                version: item.head.version,
                lease: item.head.lease,
                value_bytes: item.value_len()? as u64,
            },
            None => match contents.deleted_at(&request.key, at)? {
                Some(revision) => KeyVersion { revision, is_deletion: true, ..KeyVersion::default() },
                None => break,
            },
        };
        if response.versions.len() == row_limit(request.limit) {
            response.more = true;
            break;
        }
        at = version.revision - 1;
        budget.spend(version.value_bytes as usize).await;
        response.versions.push(version);
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::console::test_store::{TestStore, pacer, some_ranges};

    #[tokio::test]
    async fn pages_of_changes_equal_the_recorded_changes() {
        let (mut store, ranges) = (TestStore::random(3), some_ranges());
        store.compact(300);
        for (after_revision, limit) in [(0, 7), (555, 0), (i64::MAX, 1)] {
            let mut request = ChangesRequest { after_revision, limit, ..ChangesRequest::default() };
            let mut found = Vec::new();
            loop {
                let response = changes(store.contents(), &ranges, &request, pacer()).await.unwrap();
                assert!(response.changes.len() <= row_limit(limit));
                found.extend(response.changes);
                request.before_revision = response.next;
                if response.next == 0 {
                    break;
                }
            }
            let visible = store.log.iter().rev().filter(|change| {
                change.revision > after_revision.max(300)
                    && ranges.iter().any(|range| range.contains(&change.key))
            });
            let visible: Vec<_> = visible.collect();
            let expected: Vec<_> = visible.chunk_by(|one, other| one.revision == other.revision).collect();
            assert_eq!(found.len(), expected.len());
            assert_eq!(found.is_empty(), after_revision == i64::MAX);
            for (found, expected) in found.iter().zip(expected) {
                let puts = expected.iter().filter(|change| change.value.is_some()).count() as u64;
                let counts = (expected[0].revision, puts, expected.len() as u64 - puts, expected.len() == 1);
                assert_eq!((found.revision, found.puts, found.deletions, found.is_key), counts);
                let is_common = |prefix: &&[u8]| expected.iter().all(|change| change.key.starts_with(prefix));
                let key = &expected[0].key;
                let longest = (0..=key.len()).rev().map(|length| &key[..length]).find(is_common);
                assert_eq!(Some(&found.prefix[..]), longest);
            }
        }
    }

    #[tokio::test]
    async fn a_spent_budget_ends_the_scan_after_one_revision() {
        let (mut store, all) = (TestStore::empty(), [KeyRange::all()]);
        let keys = Vec::from_iter((0..300).map(|number| number.to_string()));
        (0..5).for_each(|_| store.write(&Vec::from_iter(keys.iter().map(|key| (&key[..], Some("v"))))));
        let request = ChangesRequest { budget_ms: 1, ..ChangesRequest::default() };
        // The budget passes while another scan has the turn.
        let other = Budget::start(Duration::ZERO, pacer()).await;
        let (found, ()) = tokio::join!(biased; changes(store.contents(), &all, &request, pacer()), async move {
            tokio::time::sleep(Duration::from_millis(2)).await;
            drop(other);
        });
        let found = found.unwrap();
        assert_eq!((found.changes.len(), found.changes[0].puts, found.next), (1, 300, 6));
    }

    #[tokio::test]
    async fn a_long_key_is_cut_to_a_prefix() {
        let mut store = TestStore::empty();
        store.write(&[(&"k".repeat(5000), Some("v"))]);
        let found =
            changes(store.contents(), &[KeyRange::all()], &ChangesRequest::default(), pacer()).await.unwrap();
        assert_eq!(
            (found.changes[0].prefix.len(), found.changes[0].is_key),
            (MAX_CHANGE_PREFIX_BYTES, false)
        );
    }

    #[tokio::test]
    async fn pages_of_history_equal_the_recorded_changes() {
        let mut store = TestStore::random(2);
        let middle = store.contents().revision() / 2;
        for compact in [0, middle] {
            if compact > 0 {
                store.compact(compact);
            }
            let mut deletions = 0;
            for key in store.all_keys() {
                let of_key = store.log.iter().rev().filter(|change| change.key == key);
                let (newer, older): (Vec<_>, Vec<_>) = of_key.partition(|change| change.revision > compact);
                let kept = older.into_iter().next().filter(|change| change.value.is_some());
                let expected = newer.into_iter().chain(kept);
                let expected =
                    expected.map(|c| (c.revision, c.value.as_ref().map(|value| value.len() as u64)));
                let mut request = HistoryRequest { key: key.clone(), before_revision: 0, limit: 4 };
                let mut found = Vec::new();
                loop {
                    let response = history(store.contents(), &request, pacer()).await.unwrap();
                    assert_eq!(response.compact_revision, compact);
                    let versions = response.versions.iter();
                    found.extend(versions.map(|v| (v.revision, (!v.is_deletion).then_some(v.value_bytes))));
                    if !response.more {
                        break;
                    }
                    request.before_revision = response.versions[3].revision;
                }
                assert_eq!(found, expected.collect::<Vec<_>>(), "{key:?}, compacted at {compact}");
                deletions += found.iter().filter(|(_, value)| value.is_none()).count();
            }
            assert!(deletions > 50);
        }
    }
}
