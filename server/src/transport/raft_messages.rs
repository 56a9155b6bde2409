//! Passes raft messages between the driver and the peer connections, in both directions, and starts snapshot transfers.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Instant;

use engine::{Reader, View};
use peers::{Peers, SnapshotHeader};
use replication::{Message, Snapshot, SnapshotDelivery, Transport};
use tracing::{info, warn};

use super::snapshot_receive::receive;
use super::snapshot_send::{SendError, send};
use super::snapshot_staging::StagingDir;
use crate::apply::{FailStop, Received};
use crate::metrics::Metrics;

#[derive(Clone)]
pub(crate) struct RaftTransport(Arc<Inner>);

struct Inner {
    peers: Peers,
    staging: StagingDir,
    metrics: Arc<Metrics>,
    fail_stop: FailStop,
    /// Set later, because the driver needs its transport to start.
    member: OnceLock<(replication::PeerInbox<Received>, Reader)>,
}

impl RaftTransport {
    /// `database` is the member's database file. Removes partial snapshots of an earlier run.
    pub(crate) fn new(
        peers: Peers,
        database: PathBuf,
        lock_memory: bool,
        metrics: Arc<Metrics>,
        fail_stop: FailStop,
    ) -> RaftTransport {
        let staging = StagingDir::clear(database, lock_memory);
        RaftTransport(Arc::new(Inner { peers, staging, metrics, fail_stop, member: OnceLock::new() }))
    }

    /// Call this after the driver starts, and before peers are served.
    pub(crate) fn connect(&self, driver: replication::PeerInbox<Received>, state: Reader) {
        assert!(self.0.member.set((driver, state)).is_ok(), "the transport is connected once");
    }

    fn driver(&self) -> &replication::PeerInbox<Received> {
        &self.0.member.wait().0
    }

    fn transfer_snapshot(&self, to: u64, term: u64, snapshot: Snapshot<View>) -> SnapshotDelivery {
        let (remote_peer_id, snapshot_index, began) = (format!("{to:x}"), snapshot.at.index, Instant::now());
        info!(remote_peer_id, snapshot_index, "sending database snapshot");
        match send(&self.0.peers, to, term, snapshot) {
            Ok(bytes) => {
                info!(remote_peer_id, snapshot_index, bytes, took = ?began.elapsed(), "sent database snapshot");
                return SnapshotDelivery::Arrived;
            }
            Err(SendError::State(snapshot::Error::Store(corruption))) => (self.0.fail_stop)(&corruption),
            Err(error) => warn!(remote_peer_id, snapshot_index, %error, "failed to send database snapshot"),
        }
        SnapshotDelivery::Failed
    }
}

impl Transport<View> for RaftTransport {
    fn send(&mut self, messages: Vec<Message>) {
        self.0.peers.send(messages);
    }

    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<View>) {
        let transport = self.clone();
        let transfer = move || {
            transport.driver().snapshot_ended(to, term, transport.transfer_snapshot(to, term, snapshot))
        };
        if let Err(error) = thread::Builder::new().name("graven-transfer".to_owned()).spawn(transfer) {
            warn!(%error, "no thread to send a database snapshot");
            self.driver().snapshot_ended(to, term, SnapshotDelivery::Failed);
        }
    }

    /// The transport gets the members and their URLs from the applied membership instead.
    fn members(&mut self, _ids: &[u64]) {}
}

impl peers::Raft for RaftTransport {
    fn deliver(&self, messages: Vec<Message>) -> usize {
        self.driver().deliver(messages)
    }

    fn unreachable(&self, member: u64) {
        self.driver().unreachable(member);
    }

    fn receive(&self, head: SnapshotHeader, database: &mut dyn Read) -> io::Result<()> {
        let (driver, own) = self.0.member.wait();
        let (remote_snapshot_sender_id, incoming_snapshot_index) =
            (format!("{:x}", head.from), head.at.index);
        info!(remote_snapshot_sender_id, incoming_snapshot_index, "receiving database snapshot");
        let began = Instant::now();
        let snapshot = receive(&self.0.staging, &head, database, own).map_err(io::Error::other)?;
        let took = began.elapsed();
        self.0.metrics.snap_db_save_total_duration_seconds.observe(took.as_secs_f64());
        info!(
            remote_snapshot_sender_id,
            incoming_snapshot_index,
            ?took,
            "received and saved database snapshot"
        );
        driver.snapshot_received(head.from, head.term, snapshot);
        Ok(())
    }
}
