//! The versions and deletions of one key.

use engine::{Contents, Error};
use net::front::Pacer;
use net::front::grpc::{self, Status};
use server_base::admin_api::gravenpb::{HistoryRequest, HistoryResponse, KeyVersion};

use crate::console::budget::Budget;
use crate::console::{is_secret, limits};

/// Rejects a request that is beyond the limits.
pub fn check_history(request: &HistoryRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(grpc::EMPTY_KEY);
    }
    limits::check_revision("before_revision", request.before_revision)?;
    limits::check_rows(request.limit)
}

/// The key's changes, newest first, back to its state at the compact revision. The response has no header.
pub async fn history(
    contents: Contents<'_>,
    request: &HistoryRequest,
    pacer: Pacer,
) -> Result<HistoryResponse, Error> {
    // The limit bounds the time. The budget only adds the pauses.
    let mut budget = Budget::start(limits::time(0), pacer).await;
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
        if response.versions.len() == limits::rows(request.limit) {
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
    use super::*;
    use crate::console::test_store::{TestStore, pacer};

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
