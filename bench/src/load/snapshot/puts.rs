//! The puts that run concurrently with snapshots.

use std::sync::atomic::Ordering;

use super::super::workload::{Expected, Put, RequestInfo, RequestSource, Success, Violation, Workload};
use super::{PUT_ALONE, PUT_DURING, SnapshotLoad};

/// Puts that are classified by whether a snapshot was in progress when they were sent.
pub(in crate::load) struct BackgroundPuts {
    put: Put,
    load: SnapshotLoad,
}

impl BackgroundPuts {
    pub(in crate::load) fn new(source: RequestSource, load: SnapshotLoad) -> BackgroundPuts {
        BackgroundPuts { put: Put::new(source), load }
    }
}

impl Workload for BackgroundPuts {
    fn kinds(&self) -> &'static [&'static str] {
        self.load.kinds()
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        // Relaxed is enough, because the value only selects a row of the results.
        let is_alone = self.load.running.load(Ordering::Relaxed) == 0;
        RequestInfo { kind: if is_alone { PUT_ALONE } else { PUT_DURING }, ..self.put.next(message, key) }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        self.put.check(expected, response)
    }
}
