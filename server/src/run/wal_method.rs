//! Chooses the log's durable-write method: from the flag, or the fastest one measured on this disk.
//!
//! A measurement takes a quarter of a second, which is long for a restart. So the result is cached for the device and
//! kernel, in a file that may be deleted.

use std::io;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use base::files;
use prometheus::GaugeVec;
use state::wal_method::{automatic, cache_text, cached, explicit};
use tracing::{info, warn};
use wal::{Method, Probe};

/// The method for the flag's value. For `auto` it is the cached result for this device and kernel, or else a new
/// measurement in the log's directory. If direct writes are fastest this returns [`Method::Auto`], which uses direct
/// writes and may submit them through io_uring to overlap other work.
pub(super) fn choose_wal_method(
    word: &str,
    wal_dir: &Path,
    cache_file: &Path,
    io: &dyn wal::Io,
    medians: &GaugeVec,
    clock: fn() -> Instant,
) -> Method {
    if let Some(method) = explicit(word) {
        return method;
    }
    if let Some(picked) = cached(cache_file, wal_dir) {
        info!(
            method = picked.name(),
            path = %files::shown(cache_file),
            "took the durable-write method of the log that was measured before"
        );
        return automatic(picked);
    }
    let Probe { rows, picked } = wal::probe(wal_dir, io, clock);
    for row in &rows {
        match &row.outcome {
            Ok(timing) => {
                medians.with_label_values(&[row.method.name()]).set(timing.median.as_secs_f64());
                info!(
                    method = row.method.name(),
                    writes = timing.writes,
                    median = ?timing.median,
                    p99 = ?timing.p99,
                    "measured a durable-write method of the log"
                );
            }
            Err(reason) => {
                warn!(
                    name: "routine",
                    method = row.method.name(),
                    reason,
                    "a durable-write method of the log can't be used"
                );
            }
        }
    }
    info!(method = picked.name(), "chose the durable-write method of the log");
    if let Some(text) = cache_text(picked, wal_dir).filter(|_| picked != Method::Auto)
        && let Err(error) = write_cache(cache_file, &text)
    {
        warn!(%error, path = %files::shown(cache_file), "can't remember the durable-write method of the log");
    }
    automatic(picked)
}

/// The file is private, like the others in its directory.
fn write_cache(cache_file: &Path, text: &str) -> io::Result<()> {
    let mut file = base::files::private().write(true).create(true).truncate(true).open(cache_file)?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    /// Advances with each reading, so that the measurement gets its samples however slow the disk is.
    fn clock() -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        static READINGS: AtomicU64 = AtomicU64::new(0);
        *START + Duration::from_millis(READINGS.fetch_add(1, Ordering::Relaxed))
    }

    #[test]
    fn the_flag_wins_and_auto_measures() {
        let dir = tempfile::tempdir().unwrap();
        let cache_file = dir.path().join("memory");
        let medians = GaugeVec::new(prometheus::Opts::new("m", "h"), &["method"]).unwrap();
        let io = wal::OsIo::new();
        for (word, method) in Method::NAMES.into_iter().filter(|(_, method)| *method != Method::Auto) {
            assert_eq!(choose_wal_method(word, dir.path(), &cache_file, &io, &medians, clock), method);
            assert_eq!(method.name(), word);
        }
        assert!(
            prometheus::core::Collector::collect(&medians)[0].get_metric().is_empty(),
            "nothing was measured"
        );
        let picked = choose_wal_method("auto", dir.path(), &cache_file, &io, &medians, clock);
        assert!(
            medians.with_label_values(&["fdatasync"]).get() > 0.0,
            "every file system supports fdatasync"
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "it leaves nothing behind but the memory");
        assert_eq!(cached(&cache_file, dir.path()).map(automatic), Some(picked));
    }

    #[test]
    fn reuses_the_measurement_on_the_same_device_and_kernel() {
        let dir = tempfile::tempdir().unwrap();
        let cache_file = dir.path().join("memory");
        let medians = GaugeVec::new(prometheus::Opts::new("m", "h"), &["method"]).unwrap();
        let measured = || medians.with_label_values(&["fdatasync"]).get() > 0.0;
        let io = wal::OsIo::new();
        let here = cache_text(Method::Auto, dir.path()).unwrap().replace("method auto\n", "");
        for (word, method) in Method::NAMES.into_iter().filter(|(_, method)| *method != Method::Auto) {
            fs::write(&cache_file, format!("{here}method {word}\n")).unwrap();
            assert_eq!(
                choose_wal_method("auto", dir.path(), &cache_file, &io, &medians, clock),
                automatic(method)
            );
        }
        assert!(!measured());
        for text in ["", "\0\0", &here, &format!("{here}method ring"), &format!("{here}method auto\n")] {
            fs::write(&cache_file, text).unwrap();
            assert_eq!(cached(&cache_file, dir.path()), None, "{text:?}");
        }
        fs::write(&cache_file, "device 0\nkernel 1\nmethod ring\n").unwrap();
        choose_wal_method("auto", dir.path(), &cache_file, &io, &medians, clock);
        assert!(measured(), "another device");
    }
}
