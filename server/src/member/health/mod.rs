//! What a member knows about its own health.
//!
//! Only `availability.rs` and the phase of the start change what the member serves. That file also detects write stalls
//! for the probes. The other files observe the member: for a hung disk (`log_disk.rs`), the metrics
//! (`metrics_scrape.rs`), `gravenctl doctor` (`health_history.rs`, `throttling.rs`) and the diagnostic record
//! (`recording.rs`).

mod availability;
mod health_history;
mod log_disk;
mod metrics_scrape;
mod recording;
mod throttling;

use std::sync::{Arc, OnceLock};

use crate::fetch_threads::CachedRead;
use availability::{Availability, WriteStalls};
use health_history::HealthHistory;
use net::front::tls::{Endpoint, Tls};
use recording::Recording;

pub(crate) use availability::{LEARNER_NOT_READY, NOT_PROPOSED, Unavailable, WAITS_FOR_PEER};
pub(crate) use log_disk::LogDisk;

/// Whether the member can serve, and what it has observed about itself.
pub(crate) struct HealthState {
    pub(crate) availability: Availability,
    pub(crate) log_disk: LogDisk,
    pub(crate) probe_read: CachedRead,
    write_stalls: WriteStalls,
    pub(crate) history: HealthHistory,
    recording: OnceLock<Recording>,
    tls_listeners: OnceLock<Vec<(Endpoint, Arc<Tls>)>>,
}

impl HealthState {
    pub(crate) fn new(log_disk: LogDisk) -> HealthState {
        HealthState {
            availability: Availability::default(),
            log_disk,
            probe_read: CachedRead::default(),
            write_stalls: WriteStalls::default(),
            history: HealthHistory::default(),
            recording: OnceLock::new(),
            tls_listeners: OnceLock::new(),
        }
    }

    /// `None` if the member keeps no diagnostic record.
    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.recording.get()
    }

    /// The listeners whose failed handshakes the member reports.
    pub(crate) fn tls_listeners(&self) -> &[(Endpoint, Arc<Tls>)] {
        self.tls_listeners.get().map(Vec::as_slice).unwrap_or_default()
    }

    pub(crate) fn set_tls_listeners(&self, listeners: Vec<(Endpoint, Arc<Tls>)>) {
        self.tls_listeners.get_or_init(|| listeners);
    }
}

/// How far a member's start has come. `services/access_table.rs` says what it serves in each phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPhase {
    /// The start is complete.
    Serving,
    /// The client port is closed.
    Starting,
    /// A learner accepts clients while it receives a snapshot.
    ReceivesSnapshot,
    /// A member accepts clients although its witness does not elect it.
    WaitsForPeer,
    /// Like `WaitsForPeer`. Authentication is off, and the member will turn it on when it has a leader.
    WaitsToEnableAuth,
}
