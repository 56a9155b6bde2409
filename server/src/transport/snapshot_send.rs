//! A view as the snapshot that etcd's members send.

use std::io;

use api::graven::MemberRecord;
use engine::View;
use peers::{Peers, SnapshotHead};
use replication::Snapshot;
use snapshot::Saving;

use crate::cluster::Membership;

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    State(#[from] snapshot::Error),
    #[error(transparent)]
    Peer(#[from] peers::Error),
}

/// Waits until the peer has stored it; the view is let go as soon as it is sent. Returns the bytes of the database.
pub(super) fn send(peers: &Peers, to: u64, term: u64, snapshot: Snapshot<View>) -> Result<u64, SendError> {
    // Before the connection is made: it takes longer than a receiver waits.
    let (head, saving) = prepare(snapshot)?;
    let head = SnapshotHead { from: peers.member_id(), to, term, ..head };
    let (bytes, mut corruption) = (saving.file_bytes(), None);
    let found = &mut corruption;
    let sent = peers.send_snapshot(&head, move |out| {
        saving.write(out).map(drop).map_err(|error| {
            let reported = io::Error::other(error.to_string());
            *found = matches!(error, snapshot::Error::Store(_)).then_some(error);
            reported
        })
    });
    corruption.map_or(Ok(()), Err)?;
    sent?;
    Ok(bytes)
}

/// All of the head that follows from the state, and the database.
pub(crate) fn prepare(snapshot: Snapshot<View>) -> Result<(SnapshotHead, Saving), snapshot::Error> {
    let Membership { members, removed, cluster_version, .. } = Membership::load(snapshot.state.contents())?;
    let to_etcd_member = |MemberRecord { id, name, peer_urls, client_urls, is_learner }| etcd::Member {
        id,
        name,
        peer_urls,
        client_urls,
        is_learner,
    };
    let members: Vec<_> = members.into_iter().map(to_etcd_member).collect();
    let saving = Saving::begin(snapshot.state)?;
    let head = SnapshotHead {
        at: snapshot.at,
        membership: replication::Membership::decode(&snapshot.conf_state)?,
        data: etcd::store_of(&members, &removed, &cluster_version.unwrap_or_default()).into(),
        history: saving.history_bytes(),
        ..SnapshotHead::default()
    };
    Ok((head, saving))
}
