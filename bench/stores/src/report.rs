//! What a turn has measured and read, and the text in which its process returns that.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Error, Result, bail};
use clap::ValueEnum;

use crate::arguments::name;
use crate::data::{Checksum, Data};
use crate::rows::Row;
use crate::usage::Usage;
use crate::workload::Outcome;

pub const MIB: f64 = (1 << 20) as f64;

/// Each figure has a table, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Figure {
    Rate,
    /// Only for `Row::Updates`.
    WorstShare,
    /// Only for large values.
    Throughput,
    Time,
    FlushTime,
    DeferredTime,
    /// Of the deletions before a compaction.
    EarlierDeferredTime,
    Cpu,
    Written,
    WrittenPerByte,
    Read,
    ReadPerByte,
    ReadPerLookup,
    Anonymous,
    Resident,
    LongestCommit,
    SizeBefore,
    SizePeak,
    SizeAfter,
    Steal,
}

impl Figure {
    pub fn unit(self) -> &'static str {
        match self {
            Figure::Rate => "thousand keys a second",
            Figure::WorstShare => "of the steady rate in the worst 10 s",
            Figure::Throughput => "MiB of values a second",
            Figure::Time => "seconds",
            Figure::FlushTime => "seconds to flush or close",
            Figure::DeferredTime => "seconds of deferred work",
            Figure::EarlierDeferredTime => "seconds deferred by the deletions",
            Figure::Cpu => "us of CPU a key",
            Figure::Written => "bytes written a key",
            Figure::WrittenPerByte => "bytes written a byte of a value",
            Figure::Read => "bytes read a key",
            Figure::ReadPerByte => "bytes read a byte of a value",
            Figure::ReadPerLookup => "KB read a get or range",
            Figure::Anonymous => "MiB anonymous at the peak",
            Figure::Resident => "MiB with mapped files",
            Figure::LongestCommit => "ms for the longest commit",
            Figure::SizeBefore => "MiB on disk before",
            Figure::SizePeak => "MiB on disk at the peak",
            Figure::SizeAfter => "MiB on disk after",
            Figure::Steal => "% steal time",
        }
    }
}

pub type Figures = BTreeMap<Figure, f64>;

#[derive(Default)]
pub struct Report {
    pub figures: Figures,
    /// Of the store before the row.
    pub contents: Option<Checksum>,
    /// Of the row's own reads.
    pub reads: Vec<Checksum>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (figure, value) in &self.figures {
            writeln!(f, "{} {value}", name(figure))?;
        }
        if let Some(Checksum { values, sum }) = self.contents {
            writeln!(f, "contents {values} {sum}")?;
        }
        self.reads.iter().try_for_each(|Checksum { values, sum }| writeln!(f, "read {values} {sum}"))
    }
}

impl FromStr for Report {
    type Err = Error;

    fn from_str(text: &str) -> Result<Report> {
        let checksum =
            |values: &str, sum: &str| anyhow::Ok(Checksum { values: values.parse()?, sum: sum.parse()? });
        let mut report = Report::default();
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["contents", values, sum] => report.contents = Some(checksum(values, sum)?),
                ["read", values, sum] => report.reads.push(checksum(values, sum)?),
                [figure, value] => {
                    report
                        .figures
                        .insert(Figure::from_str(figure, false).map_err(Error::msg)?, value.parse()?);
                }
                _ => bail!("a turn has printed {line:?}"),
            }
        }
        Ok(report)
    }
}

/// What a turn has measured, and the figures that follow from it.
///
/// The rate of a row of many commits is its keys divided by the time of the commits and of the final flush, which
/// empties the store's write buffers: see `Store::flush`. So no store gains by holding its writes in memory. In no
/// store does that rate include the compaction or compression that remains after the flush. That is the deferred work.
///
/// `Row::Updates` has its steady rate instead, without the flush.
///
/// The CPU time, the memory and the device's bytes include both the flush and the deferred work.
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
        let steady = outcome.steady.as_ref();
        let rate = steady.map_or(keys / seconds, |steady| steady.rate);
        let value_bytes =
            (row.transfers_values() && data.value_bytes > 0).then_some(keys * data.value_bytes as f64);
        let read = usage.read_bytes as f64;
        let written = closing.is_some().then_some(usage.written_bytes as f64);
        let figures = [
            (Figure::Rate, Some(rate / 1000.0)),
            (Figure::WorstShare, steady.and_then(|steady| steady.worst_rate).map(|worst| worst / rate)),
            (
                Figure::Throughput,
                value_bytes.filter(|_| data.has_large_values()).map(|bytes| bytes / keys * rate / MIB),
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
