//! Passes raft messages between the driver and the peer connections, in both directions, and starts snapshot transfers.

use std::fs::File;
use std::io::{self, Read};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use base::text::Counted;
use engine::{OsFile, Reader, StoredForm, View};
use peers::{Peers, SnapshotHeader};
use replication::{DiskCatchUp, Flush, Message, Snapshot, SnapshotDelivery, Transport};
use state::apply::Received;
use state::snapshot;

use super::snapshot_receive::{declared_bytes, deliver, read_start, receive};
use super::snapshot_send::{SendError, send};
use super::snapshot_staging::StagingDir;
use super::snapshot_stored::receive_stored;
use crate::apply::FailStop;
use crate::logging::events;
use crate::metrics::Metrics;

#[derive(Clone)]
pub(crate) struct RaftTransport(Arc<RaftTransportState>);

struct RaftTransportState {
    peers: Peers,
    /// Snapshots do not compress the keys with these prefixes.
    secret_prefixes: Vec<Vec<u8>>,
    staging: StagingDir,
    disk_catch_up: DiskCatchUp,
    metrics: Arc<Metrics>,
    fail_stop: FailStop,
    /// Set later, because the driver needs its transport to start.
    member: OnceLock<(replication::PeerInbox<Received>, Reader)>,
}

impl RaftTransport {
    /// `directory` has the member's database. Removes partial snapshots of an earlier run.
    pub(crate) fn new(
        peers: Peers,
        secret_prefixes: Vec<Vec<u8>>,
        directory: Arc<wal::Directory>,
        file_setup: fn(OsFile) -> OsFile,
        disk_catch_up: DiskCatchUp,
        metrics: Arc<Metrics>,
        fail_stop: FailStop,
    ) -> RaftTransport {
        let staging = StagingDir::clear(directory, file_setup);
        RaftTransport(Arc::new(RaftTransportState {
            peers,
            secret_prefixes,
            staging,
            disk_catch_up,
            metrics,
            fail_stop,
            member: OnceLock::new(),
        }))
    }

    /// Call this after the driver starts, and before peers are served.
    pub(crate) fn connect(&self, driver: replication::PeerInbox<Received>, state: Reader) {
        assert!(self.0.member.set((driver, state)).is_ok(), "the transport is connected once");
    }

    fn driver(&self) -> &replication::PeerInbox<Received> {
        &self.0.member.wait().0
    }

    async fn transfer_snapshot(self, to: u64, term: u64, snapshot: Snapshot<View>) {
        let (index, began) = (snapshot.at.index, Instant::now());
        events::snapshot::sending(to, index);
        let (secret_prefixes, metrics) = (self.0.secret_prefixes.clone(), Arc::clone(&self.0.metrics));
        let fail_stop = Arc::clone(&self.0.fail_stop);
        let sent = send(&self.0.peers, to, term, snapshot, secret_prefixes, metrics, fail_stop).await;
        let took = began.elapsed();
        // Stopping the member may block, which a task of the peers' thread must not.
        base::threads::jobs().run(move || {
            let delivery = if sent.is_ok() { SnapshotDelivery::Arrived } else { SnapshotDelivery::Failed };
            match sent {
                Ok(bytes) => events::snapshot::sent(to, index, bytes, took),
                Err(SendError::State(snapshot::Error::Store(corruption))) => (self.0.fail_stop)(&corruption),
                Err(error) => events::snapshot::sending_failed(to, index, error),
            }
            self.driver().snapshot_ended(to, term, delivery);
        });
    }

    /// Also returns the number of bytes received.
    fn store_snapshot(
        &self,
        head: &SnapshotHeader,
        database: &mut dyn Read,
        began: Instant,
    ) -> Result<(Snapshot<Received>, u64), snapshot::Error> {
        let start = read_start(database)?;
        let stored_bytes = StoredForm::declared_bytes(&start).filter(|_| self.0.peers.has_stored_form());
        let total_bytes = stored_bytes.unwrap_or_else(|| declared_bytes(&start));
        let transfer = self.0.metrics.transfers.begin((head.from, head.to), total_bytes, began);
        let mut database = Counted::new(start.as_slice().chain(database), |done| {
            if let Some(report) = transfer.advance(done, Instant::now()) {
                events::snapshot::progress("receiving", head.from, head.at.index, report);
            }
        });
        let receive = if stored_bytes.is_some() { receive_stored } else { receive };
        let staging = &self.0.staging;
        let received =
            receive(staging, head, &mut database).map_err(|error| staging.explain(error, total_bytes))?;
        Ok((received, database.total()))
    }
}

impl Transport<View> for RaftTransport {
    fn send(&mut self, messages: Vec<Message>) {
        // The driver sends them through its flusher.
        self.0.peers.queue(messages);
    }

    fn flusher(&mut self) -> Option<Arc<dyn Flush>> {
        Some(Arc::new(self.0.peers.clone()))
    }

    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<View>) {
        self.0.peers.client().spawn(self.clone().transfer_snapshot(to, term, snapshot));
    }

    /// The transport gets the members and their URLs from the applied membership instead.
    fn members(&mut self, _ids: &[u64]) {}

    fn disk_catch_up(&self) -> Option<DiskCatchUp> {
        Some(self.0.disk_catch_up.clone())
    }
}

impl peers::Raft for RaftTransport {
    fn deliver(&self, messages: Vec<Message>) -> usize {
        self.driver().deliver(messages)
    }

    fn unreachable(&self, member: u64) {
        self.driver().unreachable(member);
    }

    fn gone(&self, member: u64) {
        self.driver().gone(member);
    }

    fn receive(&self, head: SnapshotHeader, database: &mut dyn Read) -> io::Result<()> {
        let (driver, own) = self.0.member.wait();
        events::snapshot::receiving(head.from, head.at.index);
        let began = Instant::now();
        let (snapshot, bytes) = self
            .store_snapshot(&head, database, began)
            .inspect_err(|error| events::snapshot::receiving_failed(head.from, head.at.index, error))
            .map_err(io::Error::other)?;
        let took = began.elapsed();
        self.0.metrics.snap_db_save_total_duration_seconds.observe(took.as_secs_f64());
        events::snapshot::received(head.from, head.at.index, bytes, took);
        deliver(driver, (head.from, head.term), snapshot, own);
        Ok(())
    }

    fn create_spool(&self) -> io::Result<File> {
        self.0.staging.unlinked_file()
    }
}
