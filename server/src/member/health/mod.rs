//! What a member knows about its own health.
//!
//! Only `availability.rs` and `start_phase.rs` change what the member serves. The other files observe it: for the
//! probes (`log_disk.rs`, `write_stalls.rs`), the metrics (`metrics_scrape.rs`), `gravenctl doctor`
//! (`health_history.rs`) and the diagnostic record (`recording.rs`).

mod availability;
mod health_history;
mod health_settings;
mod log_disk;
mod metrics_scrape;
mod recording;
mod start_phase;
mod write_stalls;

use std::sync::{Arc, OnceLock};

use availability::Availability;
pub(crate) use availability::{LEARNER_NOT_READY, NOT_PROPOSED, Unavailable, WAITS_FOR_PEER};
use health_history::{HealthHistory, HealthSettings};
pub use log_disk::LogDisk;
pub(crate) use metrics_scrape::advance_counter;
use net::front::tls::{Endpoint, Tls};
use recording::Recording;
pub(crate) use start_phase::StartPhase;
use write_stalls::WriteStalls;

use crate::fetch::CachedRead;

/// Whether the member can serve, and what it has observed about itself.
pub(crate) struct HealthState {
    availability: Availability,
    log_disk: LogDisk,
    probe_read: CachedRead,
    write_stalls: WriteStalls,
    history: HealthHistory,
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

    #[inline]
    pub(crate) fn availability(&self) -> &Availability {
        &self.availability
    }

    pub(crate) fn log_disk(&self) -> &LogDisk {
        &self.log_disk
    }

    pub(crate) fn probe_read(&self) -> &CachedRead {
        &self.probe_read
    }

    pub(crate) fn settings(&self) -> HealthSettings {
        self.history.settings()
    }

    /// The free and total bytes of the member's fullest file system.
    pub(crate) async fn disk_space(&self) -> Option<(u64, u64)> {
        self.history.disk_space().await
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
