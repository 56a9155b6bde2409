//! What every layer uses: threads, planted faults, thresholds, text formats, durable files and the host's limits.

pub mod files;
pub mod host;
pub mod mutants;
pub mod text;
pub mod threads;
pub mod thresholds;
