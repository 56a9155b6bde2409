//! Sends a snapshot to a peer, in the stored form if the peer accepts that, and otherwise in etcd's format.
//!
//! The driver takes the view (`replication/src/raft_core/snapshots.rs`), and `raft_messages.rs` queues a job for the
//! transfer. `server/net/peers/src/snapshot/` carries the bytes. The peer stores them in `snapshot_receive.rs`, and installs
//! them with `snapshot_staging.rs`.

use std::io;
use std::time::Instant;

use api::graven::MemberRecord;
use engine::{StoredForm, View};
use peers::{Peers, SnapshotForm, SnapshotHeader};
use replication::Snapshot;
use snapshot::{SnapshotMeta, SnapshotWriter};
use state::cluster::{Membership, Witness};
use text::Counted;

use super::snapshot_stored::prepare_stored;
use crate::logging::events;
use crate::metrics::Transfers;

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    State(#[from] snapshot::Error),
    #[error(transparent)]
    Peer(#[from] peers::Error),
}

enum Database {
    Etcd(Box<SnapshotWriter>),
    Stored(StoredForm),
}

/// Blocks until the peer has stored the snapshot, and returns the database's size. The view is released once it is
/// sent.
pub(super) fn send(
    peers: &Peers,
    to: u64,
    term: u64,
    snapshot: Snapshot<View>,
    secret_prefixes: &[Vec<u8>],
    transfers: &Transfers,
) -> Result<u64, SendError> {
    // Prepare before connecting, because it can take longer than the receiver's timeout.
    let (head, bytes, database) = if peers.accepts_stored_form(to) {
        let (head, form) = prepare_stored(snapshot)?;
        (head, form.bytes(), Database::Stored(form))
    } else {
        let (head, writer) = prepare(snapshot)?;
        (head, writer.file_bytes(), Database::Etcd(Box::new(writer)))
    };
    let head = SnapshotHeader { from: peers.member_id(), to, term, ..head };
    let form = if matches!(database, Database::Stored(_)) { "stored" } else { "bbolt" };
    tracing::info!(remote_peer_id = %format_args!("{to:x}"), form, total_bytes = bytes, "prepared database snapshot");
    let (form, secret_prefixes) = match &database {
        Database::Etcd(_) => (SnapshotForm::Etcd, secret_prefixes),
        // Nothing is compressed, so the search for secrets is needless.
        Database::Stored(stored) if stored.is_compressed() => (SnapshotForm::StoredCompressed, &[][..]),
        Database::Stored(_) => (SnapshotForm::Stored, secret_prefixes),
    };
    let mut corruption = None;
    let found = &mut corruption;
    let transfer = transfers.begin((head.from, to), bytes, Instant::now());
    let mut counted = Counted::new((), |done| {
        if let Some(report) = transfer.advance(done, Instant::now()) {
            events::snapshot::progress("sending", to, head.at.index, report);
        }
    });
    let sent = peers.send_snapshot_with_secrets(&head, form, move |out| {
        let sink = |bytes: &[u8], is_secret| out.append(bytes, is_secret).map(|()| counted.add(bytes.len()));
        let written = match database {
            Database::Etcd(writer) => writer.write_marking_secrets(secret_prefixes, sink),
            Database::Stored(form) => form.write(secret_prefixes, sink),
        };
        written.map_err(|error| {
            let reported = io::Error::other(error.to_string());
            *found = matches!(error, snapshot::Error::Store(_)).then_some(error);
            reported
        })
    });
    corruption.map_or(Ok(()), Err)?;
    sent?;
    Ok(bytes)
}

/// Returns the part of the snapshot head that depends on the state, and the database writer.
pub(crate) fn prepare(snapshot: Snapshot<View>) -> Result<(SnapshotHeader, SnapshotWriter), snapshot::Error> {
    let Membership { members, removed, cluster_version, .. } = Membership::load(snapshot.state.contents())?;
    let to_etcd_member = |MemberRecord { id, name, peer_urls, client_urls, is_learner }| etcd::Member {
        id,
        name,
        peer_urls,
        client_urls,
        is_learner,
    };
    let members: Vec<_> = members.into_iter().map(to_etcd_member).collect();
    // Only a snapshot for a peer has the witness.
    let mut meta = SnapshotMeta::of(&snapshot.state)?;
    meta.members.extend(Witness::load(snapshot.state.contents())?.map(|witness| witness.record()));
    let writer = SnapshotWriter::with_meta(snapshot.state, meta)?;
    let head = SnapshotHeader {
        at: snapshot.at,
        membership: replication::Membership::decode(&snapshot.conf_state)?,
        data: etcd::encode_v2_store(&members, &removed, &cluster_version.unwrap_or_default()).into(),
        history: writer.history_bytes(),
        ..SnapshotHeader::default()
    };
    Ok((head, writer))
}
