//! Sends a snapshot to a peer, in the stored form if the peer accepts that, and otherwise in etcd's format.
//!
//! The driver takes the view (`replication/src/raft_core/snapshots.rs`), and `raft_messages.rs` starts a task for the
//! transfer. `server/peers/src/snapshot/` carries the bytes. The peer stores them in `snapshot_receive.rs`, and installs
//! them with `snapshot_staging.rs`.

use std::sync::Arc;
use std::time::Instant;

use base::text::Counted;
use engine::{StoredForm, View};
use etcd_store::etcd;
use peers::{Peers, SnapshotForm, SnapshotHeader, SnapshotSink};
use replication::Snapshot;
use state::cluster::{Membership, Witness};
use state::snapshot::{self, SnapshotMeta, SnapshotWriter};

use super::snapshot_stored::prepare_stored;
use crate::apply::FailStop;
use crate::logging::events;
use crate::metrics::Metrics;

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

/// A snapshot whose length is known.
pub(super) struct Prepared {
    head: SnapshotHeader,
    bytes: u64,
    database: Database,
    /// A job may outlive its task. An embedded member keeps its directory locked until this last field is dropped.
    _fail_stop: FailStop,
}

/// Ends when the peer has stored the snapshot, and returns the database's size. The view is released once it is sent.
/// All reads run on the threads for long jobs, and none of those waits for the peer.
pub(super) async fn send(
    peers: &Peers,
    to: u64,
    term: u64,
    snapshot: Snapshot<View>,
    secret_prefixes: Vec<Vec<u8>>,
    metrics: Arc<Metrics>,
    fail_stop: FailStop,
) -> Result<u64, SendError> {
    // Prepare before connecting, because it can take longer than the receiver's timeout.
    let sender = peers.clone();
    let preparing = base::threads::jobs().call(move || {
        Prepared::new((sender.member_id(), to), term, sender.accepts_stored_form(to), snapshot, fail_stop)
    });
    let prepared = preparing.await.ok_or(peers::Error::Stopped)??;
    let (head, bytes, form) = (prepared.head.clone(), prepared.bytes, prepared.form());
    // If nothing is compressed, the search for secrets is needless.
    let secret_prefixes = if form == SnapshotForm::StoredCompressed { Vec::new() } else { secret_prefixes };
    let database = move |out| prepared.write(out, secret_prefixes, metrics);
    peers.send_snapshot_in_steps(&head, form, database).await?;
    Ok(bytes)
}

impl Prepared {
    pub(super) fn new(
        (from, to): (u64, u64),
        term: u64,
        accepts_stored_form: bool,
        snapshot: Snapshot<View>,
        fail_stop: FailStop,
    ) -> Result<Prepared, snapshot::Error> {
        let (head, bytes, database) = if accepts_stored_form {
            let (head, form) = prepare_stored(snapshot)?;
            (head, form.bytes(), Database::Stored(form))
        } else {
            let (head, writer) = prepare(snapshot)?;
            (head, writer.file_bytes(), Database::Etcd(Box::new(writer)))
        };
        let head = SnapshotHeader { from, to, term, ..head };
        let form = if matches!(database, Database::Stored(_)) { "stored" } else { "bbolt" };
        tracing::info!(remote_peer_id = %format_args!("{to:x}"), form, total_bytes = bytes, "prepared database snapshot");
        Ok(Prepared { head, bytes, database, _fail_stop: fail_stop })
    }

    fn form(&self) -> SnapshotForm {
        match &self.database {
            Database::Etcd(_) => SnapshotForm::Etcd,
            Database::Stored(stored) if stored.is_compressed() => SnapshotForm::StoredCompressed,
            Database::Stored(_) => SnapshotForm::Stored,
        }
    }

    /// Writes the database in [`engine::Steps`].
    async fn write(
        self,
        mut out: SnapshotSink,
        secret_prefixes: Vec<Vec<u8>>,
        metrics: Arc<Metrics>,
    ) -> Result<SnapshotSink, SendError> {
        // The first binding is dropped last.
        let Prepared { _fail_stop, head, bytes, database } = self;
        let transfer = metrics.transfers.begin((head.from, head.to), bytes, Instant::now());
        let mut counted = Counted::new((), |done| {
            if let Some(report) = transfer.advance(done, Instant::now()) {
                events::snapshot::progress("sending", head.to, head.at.index, report);
            }
        });
        let sink =
            |bytes: &[u8], is_secret: bool| out.append(bytes, is_secret).map(|()| counted.add(bytes.len()));
        match &database {
            Database::Etcd(writer) => writer.write_marking_secrets(&secret_prefixes, sink).await?,
            Database::Stored(form) => form.write_in_steps::<snapshot::Error>(&secret_prefixes, sink).await?,
        }
        Ok(out)
    }
}

/// Returns the part of the snapshot head that depends on the state, and the database writer.
pub(crate) fn prepare(snapshot: Snapshot<View>) -> Result<(SnapshotHeader, SnapshotWriter), snapshot::Error> {
    let Membership { members, removed, cluster_version, .. } = Membership::load(snapshot.state.contents())?;
    let members: Vec<_> = members.iter().map(etcd::member_of).collect();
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
