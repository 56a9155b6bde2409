//! Decides the revision and the id with which a cluster continues after a recovery.
//!
//! Data that may lack acknowledged writes [skips](crate::lost_revisions) all revisions that clients can have seen. The next
//! revision follows from the clock, so it is also above those of earlier recoveries from the same data.
//!
//! | recovery | who reads the clock | the cluster id |
//! |---|---|---|
//! | forcing | the member, for an entry that follows its whole log | stays, so that the removed members stop |
//! | a restore of one member, or by the library | the restore | is new |
//! | a restore of several members | the first one that finds a leader, for an entry before all writes | is new |
//! | a forced import | the import, for an entry that follows etcd's whole log | is new |
//! | a forced export | the export, which also compacts: etcd knows no lost revisions | is new |
//!
//! With a new id the recovered members and the old ones ignore each other. So only forcing must ask the peers first, which
//! the server does (`run/force_check`).

use std::time::Duration;

use bytes::Buf as _;
use engine::Store;
use entries::Identity;
use prost::Message as _;

use crate::kv::Proposal;
use crate::library_records::LibraryRecord;
use crate::lost_revisions;
use crate::snapshot::{self, Compacted, Error, InitialLog};

/// What a recovery does with the revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// No write is lost, or the operator has chosen the revision.
    Kept,
    /// Clients may have seen later ones.
    Skipped,
}

impl Revisions {
    /// For the whole log of the member `id`. Only a sole voter is sure to have each acknowledged write.
    pub fn of_member(id: u64, voters: impl IntoIterator<Item = u64>) -> Revisions {
        if voters.into_iter().eq([id]) { Revisions::Kept } else { Revisions::Skipped }
    }
}

/// A revision after `last` that no history has reached by `now`, the time since the Unix epoch.
pub fn unused_revision(last: i64, now: Duration) -> Result<i64, Error> {
    lost_revisions::after_restore(last, now)
        .ok_or_else(|| Error::Target(format!("too few revisions are left after {last}")))
}

/// The request that ends a [pending](lost_revisions::is_pending) skip at the revision `next`. A second one has no effect.
pub fn skip_request(next: i64) -> LibraryRecord {
    LibraryRecord { key: lost_revisions::PENDING_KEY.into(), value: next.to_be_bytes().to_vec().into() }
}

/// Makes `log` that of a new cluster, which continues `store`. With several members the result depends only on the data, so
/// each machine gets the same.
pub fn begin_cluster(
    store: &mut Store,
    log: &mut InitialLog,
    revisions: Revisions,
    now: Duration,
) -> Result<(), Error> {
    let mut revision = store.revision();
    match revisions {
        Revisions::Kept => {}
        Revisions::Skipped if log.members.len() > 1 => lost_revisions::set_pending(store)?,
        Revisions::Skipped if log.requests.is_empty() => {
            revision = unused_revision(revision, now)?;
            lost_revisions::skip_to(store, revision)?;
        }
        Revisions::Skipped => {
            revision = unused_revision(revision, now)?;
            lost_revisions::set_pending(store)?;
            let request = skip_request(revision).encode_to_vec();
            let mut entry = Proposal::wrap(0, LibraryRecord::OPERATION, &request);
            log.requests.push(entry.copy_to_bytes(entry.remaining()));
        }
    }
    log.identity = with_new_cluster(log.identity, revision);
    Ok(())
}

/// Like [`begin_cluster`] with [`Revisions::Skipped`], for a sole etcd. The store has applied its whole log.
pub fn begin_etcd(store: &mut Store, identity: Identity, now: Duration) -> Result<Identity, Error> {
    let next = unused_revision(store.revision(), now)?;
    lost_revisions::skip_to(store, next)?;
    snapshot::compact(store, store.revision(), Compacted::AsSaved)?;
    Ok(with_new_cluster(identity, next))
}

fn with_new_cluster(identity: Identity, revision: i64) -> Identity {
    Identity {
        cluster_id: snapshot::cluster_id(&[identity.cluster_id, revision.cast_unsigned()]),
        ..identity
    }
}
