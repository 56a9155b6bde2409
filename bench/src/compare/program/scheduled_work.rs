//! Checkpoints and backups, which no request starts. Graven's log tells when one has ended.

use std::ops::Range;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use base::text::metric_value;

use super::maintenance::{Finished, POLL_INTERVAL};
use crate::error::{Error, Result};
use crate::measure::Stop;
use crate::scrape::read_metrics;
use crate::server::Server;

const TIMEOUT: Duration = Duration::from_secs(300);
/// The undisturbed time before a task, without which the next one is measured.
const MIN_QUIET: Duration = Duration::from_secs(1);
/// After its log line, apply still adopts a checkpoint.
const ADOPTION: Duration = Duration::from_millis(50);

/// Waits for a whole checkpoint. `None` unless the server is Graven.
pub(super) fn wait_for_checkpoint(server: &Server, stop: &Stop) -> Result<Option<Finished>> {
    let total = || metric(server, "etcd_disk_backend_commit_duration_seconds_sum");
    let Some(mut seconds) = metric(server, "graven_build_info").and_then(|_| total()) else {
        return Ok(None);
    };
    wait_for(server, "saved snapshot to disk", "--snapshot-count", stop, |at, _| {
        // Reading the metrics delays requests too.
        stop.sleep(ADOPTION).ok()?;
        let before = std::mem::replace(&mut seconds, total()?);
        Some(at.checked_sub(Duration::try_from_secs_f64(seconds - before).ok()?)?..at + ADOPTION)
    })
    .map(Some)
}

/// Waits for a whole copy of the store. `None` unless the server has a continuous backup.
pub(super) fn wait_for_backup(server: &Server, stop: &Stop) -> Result<Option<Finished>> {
    if metric(server, "graven_backup_checkpoints_total").is_none() {
        return Ok(None);
    }
    wait_for(server, "wrote a checkpoint of the backup", "--backup-checkpoint-interval", stop, |at, line| {
        Some(at.checked_sub(took(line)?)?..at)
    })
    .map(Some)
}

fn metric(server: &Server, name: &str) -> Option<f64> {
    metric_value(&read_metrics(&server.target).ok()?, name)
}

/// In both formats of the log, the fields are a JSON object.
fn took(line: &str) -> Option<Duration> {
    let fields: serde_json::Value = serde_json::from_str(&line[line.find('{')?..]).ok()?;
    let nanos = base::text::parse_duration(fields["took"].as_str()?.as_bytes()).ok()?;
    Some(Duration::from_nanos(nanos.try_into().ok()?))
}

fn wait_for(
    server: &Server,
    message: &'static str,
    flag: &str,
    stop: &Stop,
    mut period_of: impl FnMut(Instant, &str) -> Option<Range<Instant>>,
) -> Result<Finished> {
    crate::measure::note(format_args!(
        "{}: waiting up to {} s for the log line \"{message}\"; {flag} sets how often it appears",
        server.name,
        TIMEOUT.as_secs()
    ));
    let (lines, began) = (server.log_lines_with(message), Instant::now());
    let mut quiet_since = began;
    while began.elapsed() < TIMEOUT {
        stop.check()?;
        let (at, line) = match lines.recv_timeout(POLL_INTERVAL) {
            Ok(found) => found,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(_) => return Err(Error::Wrong("the server has closed its output".to_owned())),
        };
        if let Some(period) = period_of(at, &line).filter(|period| period.start >= quiet_since + MIN_QUIET) {
            return Ok(Finished {
                quiet: Some(quiet_since..period.start),
                period,
                client_cpu: Duration::ZERO,
            });
        }
        quiet_since = Instant::now();
    }
    Err(Error::Wrong(format!(
        "the server has not logged \"{message}\" after a quiet second within {TIMEOUT:?}; check its {flag} and --log-level"
    )))
}
