//! Creates, checks and retires a record.
//!
//! `witness add` calls [`create`], then [`check_conditions`] on one member after the other, and then proposes the
//! membership change. If it fails before that proposal, it calls [`discard`].

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use replication::witness::WitnessRecord;

use crate::witness::document::{Document, Identity};
use crate::witness::problem::Problem;
use crate::witness::{Store, Stored};

/// A write is given up after this many failed conditions. Only the other member competes.
pub(crate) const MAX_CONFLICTS: usize = 4;
const RACES: usize = 3;
const RACING_WRITERS: u64 = 4;

/// Writes the first record, where there is none or a retired one. It can be repeated with the same identity.
///
/// A record with this cluster's ID is not replaced either: sites that were installed from one image share that ID.
pub async fn create(
    store: &dyn Store,
    identity: Identity,
    record: WitnessRecord,
    now: Duration,
) -> Result<(), Problem> {
    let bytes = Document { identity, record, ..Document::default() }.next(now).encode();
    for _ in 0..MAX_CONFLICTS {
        let stored = store.read().await?;
        if store.cluster_id() == Some(identity.cluster) {
            return Err(Problem::OwnCluster);
        }
        if let Some(stored) = &stored {
            let found = Document::decode(&stored.bytes)?;
            if found.identity == identity {
                return if found.is_retired { Err(Problem::Retired) } else { Ok(()) };
            }
            if !found.is_retired {
                return Err(Problem::InUse { cluster: found.identity.cluster });
            }
        }
        if store.write(&bytes, stored.as_ref()).await?.is_some() {
            return Ok(());
        }
    }
    Err(too_many_conflicts())
}

/// Checks that this member reaches the record, and that the store rejects the writes that it must reject.
///
/// It writes to the record itself, because the member's role may cover nothing else. Only the generation and the time
/// change. Nobody else may write meanwhile.
pub async fn check_conditions(store: &dyn Store, identity: Identity, now: Duration) -> Result<(), Problem> {
    let (first, document) = read(store, identity).await?;
    if document.is_retired {
        return Err(Problem::Retired);
    }
    let mut current = (first.clone(), document);
    for _ in 0..RACES {
        current = race(store, &current.0, current.1.next(now)).await?;
    }
    let bytes = current.1.next(now).encode();
    if store.write(&bytes, Some(&first)).await?.is_some() {
        return Err(Problem::IgnoresConditions("it accepted a write with an outdated version"));
    }
    if store.write(&bytes, None).await?.is_some() {
        return Err(Problem::IgnoresConditions("it created a record where one exists"));
    }
    Ok(())
}

/// Replaces one version by several writes at once, of which exactly one must succeed. Returns the new version.
async fn race(store: &dyn Store, current: &Stored, next: Document) -> Result<(Stored, Document), Problem> {
    let values: Vec<Vec<u8>> =
        (0..RACING_WRITERS).map(|n| Document { generation: next.generation + n, ..next }.encode()).collect();
    let writes: Vec<_> = values.iter().map(|bytes| store.write(bytes, Some(current))).collect();
    let results = join_all(writes).await;
    let winners: Vec<usize> = (0..results.len()).filter(|at| matches!(results[*at], Ok(Some(_)))).collect();
    let winner = match winners[..] {
        [winner] => winner,
        [] => {
            let rejected = Problem::IgnoresConditions("it rejected all writes with the current version");
            return Err(results.into_iter().find_map(Result::err).unwrap_or(rejected));
        }
        _ => return Err(Problem::IgnoresConditions("it accepted several writes that replace one version")),
    };
    let (stored, document) = read(store, next.identity).await?;
    if stored.bytes != values[winner] {
        return Err(Problem::IgnoresConditions("a read did not return the last write"));
    }
    Ok((stored, document))
}

/// Tests that this member can write the record, and returns how long the write took.
///
/// It writes the bytes that it has read. Another key would need another permission, and would not test this one.
pub async fn probe(
    store: &dyn Store,
    identity: Identity,
    now: impl Fn() -> Instant,
) -> Result<Duration, Problem> {
    for _ in 0..MAX_CONFLICTS {
        let (stored, _) = read(store, identity).await?;
        let started = now();
        if store.write(&stored.bytes, Some(&stored)).await?.is_some() {
            return Ok(now() - started);
        }
    }
    Err(too_many_conflicts())
}

/// Deletes the record of a witness that has never taken effect, and nothing else. If the store does not let it delete,
/// it retires the record.
pub async fn discard(store: &dyn Store, identity: Identity, now: Duration) -> Result<(), Problem> {
    match read(store, identity).await {
        Ok(_) => {}
        Err(Problem::Missing | Problem::Malformed(_) | Problem::Foreign { .. } | Problem::Replaced) => {
            return Ok(());
        }
        Err(problem) => return Err(problem),
    }
    if store.delete().await.is_err() {
        retire(store, identity, now).await?;
    }
    Ok(())
}

/// Marks the record as retired, so that it grants nothing anymore. Returns the record as it was before, or `None` if it
/// is missing. The record of another witness is an error, and stays as it is.
pub async fn retire(
    store: &dyn Store,
    identity: Identity,
    now: Duration,
) -> Result<Option<Document>, Problem> {
    for _ in 0..MAX_CONFLICTS {
        let (stored, document) = match read(store, identity).await {
            Err(Problem::Missing) => return Ok(None),
            found => found?,
        };
        let bytes = Document { is_retired: true, ..document.next(now) }.encode();
        if document.is_retired || store.write(&bytes, Some(&stored)).await?.is_some() {
            return Ok(Some(document));
        }
    }
    Err(too_many_conflicts())
}

/// Reads the record, which may be retired or older than one seen before.
pub async fn inspect(store: &dyn Store, identity: Identity) -> Result<Document, Problem> {
    Ok(read(store, identity).await?.1)
}

async fn read(store: &dyn Store, identity: Identity) -> Result<(Stored, Document), Problem> {
    let stored = store.read().await?.ok_or(Problem::Missing)?;
    let document = Document::decode_own(&stored.bytes, identity)?;
    Ok((stored, document))
}

pub(crate) fn too_many_conflicts() -> Problem {
    Problem::Unreachable(format!("the condition of a write has failed {MAX_CONFLICTS} times"))
}
