//! Reads the server's memory use from its metrics.

use std::io::ErrorKind;

use crate::client::Target;
use crate::scrape::read_metrics;

const RESIDENT: &str = "process_resident_memory_bytes";

/// The resident memory of the first endpoint's process, or an error message.
pub(super) fn resident_bytes(target: &Target) -> Result<f64, String> {
    let page = match read_metrics(target) {
        // A port that serves only gRPC has no metrics.
        Err(error) if error.kind() == ErrorKind::InvalidData => String::new(),
        page => page.map_err(|error| format!("{}/metrics: {error}", target.name(0)))?,
    };
    base::text::metric_value(&page, RESIDENT)
        .ok_or_else(|| format!("{}/metrics has no {RESIDENT}", target.endpoint(0)))
}
