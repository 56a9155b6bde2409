//! What a member knows about its own health.

mod availability;
mod health_history;
mod health_settings;
mod log_disk;
mod metrics_scrape;
mod recording;
mod write_stalls;

pub(super) use availability::Availability;
pub(crate) use availability::{LEARNER_NOT_READY, NOT_PROPOSED, Unavailable, WAITS_FOR_PEER};
pub(super) use health_history::HealthHistory;
pub use log_disk::LogDisk;
pub(crate) use metrics_scrape::advance_counter;
pub(super) use write_stalls::WriteStalls;
