//! The flags for auto-compaction.

use std::time::Duration;

use state::compaction::AutoCompaction;

use super::command_line::Flags;
use super::{ConfigError, reject};

pub(super) fn from_flags(flags: &Flags) -> Result<AutoCompaction, ConfigError> {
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
    use super::super::Parsed;
    use super::*;

    fn parse(mode: &str, retention: &str) -> Result<AutoCompaction, String> {
        let words =
            [format!("--auto-compaction-mode={mode}"), format!("--auto-compaction-retention={retention}")];
        let Parsed::Run(flags) = Flags::parse(words, []).unwrap() else { panic!("unexpected --help") };
        from_flags(&flags).map_err(|error| error.to_string())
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
