//! What a turn has measured and read, and the text in which its process returns that.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use anyhow::{Error, Result, bail};
use clap::ValueEnum;

use crate::arguments::name;
use crate::data::Checksum;

/// Each figure has a table, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Figure {
    Rate,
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
    SizeAfter,
    Steal,
}

impl Figure {
    pub fn unit(self) -> &'static str {
        match self {
            Figure::Rate => "thousand keys a second",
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
