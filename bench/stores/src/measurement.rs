//! What a turn has measured, and the figures that follow from it.
//!
//! The rate of a row of many commits is its keys divided by the time of the commits and of the final flush, which
//! empties the store's write buffers: see `Store::flush`. So no store gains by holding its writes in memory. In no
//! store does that rate include the compaction or compression that remains after the flush. That is the deferred work.
//!
//! The CPU time, the memory and the device's bytes include both the flush and the deferred work.

use std::time::Duration;

use crate::data::Data;
use crate::report::{Figure, Figures};
use crate::rows::Row;
use crate::usage::Usage;
use crate::workload::Outcome;

pub const MIB: f64 = (1 << 20) as f64;

pub struct Measurement {
    pub outcome: Outcome,
    pub steal_percent: f64,
    /// `None` unless the row has written.
    pub closing: Option<Closing>,
    pub usage: Usage,
}

/// The times after a row's last write.
pub struct Closing {
    /// Only after many commits. After one transaction, the flush is part of the deferred work.
    pub flush_time: Option<Duration>,
    pub deferred_time: Duration,
}

impl Measurement {
    pub fn figures(&self, row: Row, data: Data) -> Figures {
        let Measurement { outcome, steal_percent, closing, usage } = self;
        let flush_time = closing.as_ref().and_then(|closing| closing.flush_time);
        let seconds = (outcome.time + flush_time.unwrap_or_default()).as_secs_f64();
        let keys = outcome.keys as f64;
        let value_bytes =
            (row.transfers_values() && data.value_bytes > 0).then_some(keys * data.value_bytes as f64);
        let read = usage.read_bytes as f64;
        let written = closing.is_some().then_some(usage.written_bytes as f64);
        let figures = [
            (Figure::Rate, Some(keys / seconds / 1000.0)),
            (
                Figure::Throughput,
                value_bytes.filter(|_| data.has_large_values()).map(|bytes| bytes / MIB / seconds),
            ),
            (Figure::Time, Some(outcome.time.as_secs_f64())),
            (Figure::FlushTime, flush_time.map(|time| time.as_secs_f64())),
            (Figure::DeferredTime, closing.as_ref().map(|closing| closing.deferred_time.as_secs_f64())),
            (Figure::Cpu, Some(usage.cpu_time.as_secs_f64() * 1e6 / keys)),
            (Figure::Written, written.map(|written| written / keys)),
            (Figure::WrittenPerByte, written.zip(value_bytes).map(|(written, bytes)| written / bytes)),
            (Figure::Read, Some(read / keys)),
            (Figure::ReadPerByte, value_bytes.map(|bytes| read / bytes)),
            (Figure::ReadPerLookup, (outcome.lookups > 0).then(|| read / 1000.0 / outcome.lookups as f64)),
            (Figure::Anonymous, Some(usage.anonymous_bytes as f64 / MIB)),
            (Figure::Resident, Some(usage.resident_bytes as f64 / MIB)),
            (Figure::LongestCommit, outcome.longest_commit.map(|time| time.as_secs_f64() * 1000.0)),
            (Figure::Steal, Some(*steal_percent)),
        ];
        figures.into_iter().filter_map(|(figure, value)| Some((figure, value?))).collect()
    }
}
