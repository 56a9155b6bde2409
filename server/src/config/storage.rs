//! The flags for storage and auto-compaction.

use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::CheckpointPolicy;
use state::compaction::AutoCompaction;
use state::compression::Compression;

use super::command_line::Flags;
use super::default_dir::{Start, choose_default_dir};
use super::{ConfigError, nonzero, reject};
use crate::limits::{DEFAULT_QUOTA_BYTES, MAX_SEGMENT_BYTES, SEGMENT_BYTES, min_segment_bytes};
use crate::memory;

const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;

/// Settings of the log and the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The log's own directory, if it is not in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// Applied entries between two checkpoints.
    pub snapshot_count: u64,
    /// Backend quota in bytes as Status reports it; below 0 there is none.
    pub quota_bytes: i64,
    /// Whether no quota was set.
    pub quota_is_default: bool,
    /// The value of `--wal-sync-method`.
    pub wal_method: String,
    /// Length of a log segment.
    pub segment_bytes: u64,
    /// The dirty bytes in memory that trigger a checkpoint.
    pub checkpoint_bytes: usize,
    /// Whether they were not set, and follow the memory.
    pub checkpoint_bytes_is_default: bool,
    /// Whether the database is locked in memory.
    pub lock_memory: bool,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// The interval of scrub passes, if scrubbing is on.
    pub scrub_interval: Option<Duration>,
    /// A durable log write that takes longer is logged; `None` turns this off.
    pub disk_stall_warning: Option<Duration>,
    /// Whether to convert the data directory in place if it is etcd's.
    pub adopt_etcd_data: bool,
    /// What is compressed in the log, the database and the streams to peers.
    pub compression: Compression,
}

impl Storage {
    /// Settings for the member `name`, which accepts requests of up to `max_request_bytes`.
    pub(super) fn from_flags(
        flags: &Flags,
        name: &str,
        max_request_bytes: usize,
        warnings: &mut Vec<String>,
    ) -> Result<Storage, ConfigError> {
        let adopt_etcd_data = flags.bool("adopt-etcd-data");
        let data_dir = match flags.text("data-dir") {
            "" => {
                let start = match flags.text("initial-cluster-state") {
                    _ if crate::version::is_invoked_as_etcd() => Start::AsEtcd,
                    "existing" if !adopt_etcd_data => Start::Joining,
                    _ => Start::Other,
                };
                choose_default_dir(Path::new(""), name, start, warnings)
            }
            dir => PathBuf::from(dir),
        };
        Ok(Storage {
            data_dir,
            wal_dir: flags.path("wal-dir"),
            snapshot_count: match flags.uint("snapshot-count") {
                0 => DEFAULT_SNAPSHOT_COUNT,
                given => given,
            },
            quota_bytes: match flags.int("quota-backend-bytes") {
                0 => DEFAULT_QUOTA_BYTES,
                given => given,
            },
            quota_is_default: flags.int("quota-backend-bytes") == 0,
            wal_method: flags.text("wal-sync-method").to_owned(),
            segment_bytes: segment_bytes(flags, max_request_bytes)?,
            checkpoint_bytes: match flags.uint("checkpoint-bytes") {
                0 => CheckpointPolicy::dirty_bytes_for(memory::bytes()),
                bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
            },
            checkpoint_bytes_is_default: flags.uint("checkpoint-bytes") == 0,
            lock_memory: flags.bool("memory-mlock"),
            auto_defragment: flags.bool("auto-defragment"),
            scrub_interval: nonzero(flags.duration("scrub-interval")),
            disk_stall_warning: nonzero(flags.duration("disk-stall-warning")),
            adopt_etcd_data,
            compression: Compression::of_flags(
                flags.bool("compression"),
                flags.text("uncompressed-prefixes"),
            ),
        })
    }
}

/// A segment must fit two entries of the maximum size, and is written in whole blocks.
fn segment_bytes(flags: &Flags, max_request_bytes: usize) -> Result<u64, ConfigError> {
    let bytes = flags.uint("wal-segment-bytes");
    let min = min_segment_bytes(max_request_bytes);
    if !flags.is_given("wal-segment-bytes") {
        return Ok(SEGMENT_BYTES.max(min));
    }
    if bytes < min || bytes > MAX_SEGMENT_BYTES || !bytes.is_multiple_of(4096) {
        return reject(format!(
            "--wal-segment-bytes must be a multiple of 4096 from {min} to {MAX_SEGMENT_BYTES} (set to {bytes})"
        ));
    }
    Ok(bytes)
}

pub(super) fn auto_compaction(flags: &Flags) -> Result<AutoCompaction, ConfigError> {
    let mode = flags.text("auto-compaction-mode");
    let is_periodic = match mode {
        "periodic" => true,
        "revision" => false,
        "" => return reject("undefined auto-compaction-mode"),
        _ => return reject(format!("unknown auto-compaction-mode {mode:?}")),
    };
    let given = flags.text("auto-compaction-retention");
    let kept = retention(if given.is_empty() { "0" } else { given }, is_periodic)?;
    Ok(match kept {
        0 => AutoCompaction::Off,
        // With a negative value etcd compacts continuously.
        ..0 => {
            return reject(format!("--auto-compaction-retention must not be negative (set to {given})"));
        }
        _ if is_periodic => AutoCompaction::Periodic(Duration::from_nanos(kept.unsigned_abs())),
        _ => AutoCompaction::Revisions(kept),
    })
}

/// A plain number means hours or revisions. Anything else is a duration; in revision mode etcd uses its nanoseconds as
/// the count.
fn retention(given: &str, is_periodic: bool) -> Result<i64, ConfigError> {
    const HOUR: i64 = 3_600_000_000_000;
    match given.parse::<i64>() {
        Ok(number) if number >= 0 && !is_periodic => Ok(number),
        Ok(hours) if hours >= 0 => match hours.checked_mul(HOUR) {
            Some(nanos) => Ok(nanos),
            None => reject(format!("--auto-compaction-retention is too large (set to {given})")),
        },
        _ => base::text::parse_duration(given.as_bytes())
            .or_else(|why| reject(format!("error parsing CompactionRetention: {why}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Parsed;

    fn parse(mode: &str, retention: &str) -> Result<AutoCompaction, String> {
        let words =
            [format!("--auto-compaction-mode={mode}"), format!("--auto-compaction-retention={retention}")];
        let Parsed::Run(flags) = Flags::parse(words, []).unwrap() else { panic!("unexpected --help") };
        auto_compaction(&flags).map_err(|error| error.to_string())
    }

    /// As etcd 3.7.1 parses them.
    #[test]
    fn retentions() {
        let seconds = |seconds| Ok(AutoCompaction::Periodic(Duration::from_secs(seconds)));
        for (retention, kept) in
            [("5", 5 * 3600), ("+1", 3600), ("007", 7 * 3600), ("5m", 300), ("1h30m", 5400)]
        {
            assert_eq!(parse("periodic", retention), seconds(kept), "{retention}");
        }
        for off in ["", "0", "0s"] {
            assert_eq!(parse("periodic", off), Ok(AutoCompaction::Off));
            assert_eq!(parse("revision", off), Ok(AutoCompaction::Off));
        }
        assert_eq!(parse("revision", "1000"), Ok(AutoCompaction::Revisions(1000)));
        assert_eq!(parse("revision", "1us"), Ok(AutoCompaction::Revisions(1000)));
        for (mode, retention, why) in [
            ("", "1", "undefined auto-compaction-mode"),
            ("x", "1", "unknown auto-compaction-mode \"x\""),
            ("periodic", "x", "error parsing CompactionRetention: time: invalid duration \"x\""),
            ("revision", "-1", "error parsing CompactionRetention: time: missing unit in duration \"-1\""),
            ("periodic", "-1h", "--auto-compaction-retention must not be negative (set to -1h)"),
            ("periodic", "99999999999", "--auto-compaction-retention is too large (set to 99999999999)"),
        ] {
            assert_eq!(parse(mode, retention), Err(why.to_owned()));
        }
    }
}
