//! The samples of each short step, for the dry run of a limit.

use base::threads::lock;
use bytes::Bytes;
use server_base::admin_api::gravenpb as pb;

use super::{SHORT_STEP_MS, Traffic};

impl Traffic {
    /// Oldest first. Deletions are left out, because no limit rejects them.
    pub(crate) fn steps(
        &self,
        seconds: u64,
        covers: impl Fn(&str, &[u8]) -> bool,
        now_ms: u64,
    ) -> (Vec<pb::LimitStep>, u64) {
        self.collect(now_ms);
        let first = now_ms.saturating_sub(seconds * 1000) / SHORT_STEP_MS;
        let last = (now_ms / SHORT_STEP_MS - first) as usize;
        let mut steps = vec![pb::LimitStep::default(); last + 1];
        let intervals = lock(&self.intervals);
        for (step, sample) in intervals[0].since(first).filter(|(_, sample)| !sample.key.is_deletion) {
            let pb::ClientName { address, user } = &*sample.client;
            if covers(user, &sample.key.bytes) {
                let pb::TrafficSums { reads, writes, read_bytes, write_bytes } = sample.sums.to_message();
                let prefix = Bytes::copy_from_slice(&sample.key.bytes);
                let client = if user.is_empty() { address.clone() } else { format!("{user} at {address}") };
                // Another thread may have collected at a later time.
                steps[step.min(last)].loads.push(pb::LoadFacts {
                    prefix,
                    client,
                    reads,
                    read_bytes,
                    writes,
                    write_bytes,
                });
            }
        }
        (steps, SHORT_STEP_MS / 1000)
    }
}
