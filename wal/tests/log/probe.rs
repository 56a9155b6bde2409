//! Probes real files, a disk on which methods fail, and a slow disk.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use harness::fake_disk::{Disk, Hooked, Operation, Outcome};
use wal::{Access, EffectiveMethod, Method, OsIo, probe};

use crate::support::dir;

const METHODS: [Method; 4] = [Method::DirectDsync, Method::Dsync, Method::Fdatasync, Method::Ring];

/// A clock that runs 1,000 times slower, so that the probe's time budget also suffices on a busy machine.
fn slow_clock() -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + START.elapsed() / 1000
}

#[test]
fn real_files() {
    let dir = tempfile::tempdir().unwrap();
    let probe = probe(dir.path(), &OsIo::new(), slow_clock);
    let methods: Vec<_> = probe.rows.iter().map(|row| row.method).collect();
    assert_eq!(methods, METHODS);
    for row in &probe.rows {
        if let Ok(timing) = &row.outcome {
            assert!(timing.writes > 0 && timing.median <= timing.p99, "{row:?}");
        }
    }
    let fdatasync = &probe.rows[2];
    assert!(fdatasync.outcome.is_ok(), "every file system can do this: {fdatasync:?}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing stays behind");
}

thread_local! {
    /// A fake clock that only writes advance.
    static NOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

fn now() -> Instant {
    let now = NOW.get().unwrap_or_else(Instant::now);
    NOW.set(Some(now));
    now
}

/// A method's latency in microseconds, or its failure.
#[derive(Clone, Copy)]
enum Behavior {
    Takes(u64),
    Fails,
    Short,
    FallsBack,
    NotOpened,
}

/// A disk on which the methods behave as given, in the probe's order.
fn with_methods(disk: Disk, behaviors: [Behavior; 4]) -> Hooked {
    let behavior = move |method| METHODS.iter().position(|known| *known == method).map(|at| behaviors[at]);
    let mut io = Hooked::around(disk, move |operation, method| match (operation, behavior(method)) {
        (Operation::Open(Access::Write), Some(Behavior::NotOpened)) => Err(io::Error::from_raw_os_error(1)),
        (Operation::WriteDurable, Some(Behavior::Fails)) => Err(io::Error::from_raw_os_error(5)),
        (Operation::WriteDurable, Some(Behavior::Short)) => Ok(Outcome::Short(512)),
        (Operation::WriteDurable, Some(Behavior::Takes(micros))) => {
            NOW.set(Some(now() + Duration::from_micros(micros)));
            Ok(Outcome::Proceed)
        }
        _ => Ok(Outcome::Proceed),
    });
    io.chosen = Some(Arc::new(move |method| match behavior(method) {
        Some(Behavior::FallsBack) => {
            EffectiveMethod { method: Method::Fdatasync, refused: Some("no such thing".into()) }
        }
        _ => EffectiveMethod { method, refused: None },
    }));
    io
}

#[test]
fn reports_the_error_of_a_failed_method() {
    use Behavior::{Fails, FallsBack, NotOpened, Short, Takes};
    let found =
        probe(dir(), &with_methods(Disk::default(), [Takes(100), Takes(100), Takes(60), Takes(90)]), now);
    assert_eq!(found.picked, Method::Fdatasync);
    let timing = found.rows[2].outcome.as_ref().unwrap();
    assert_eq!((timing.median, timing.writes), (Duration::from_micros(60), 48));

    let found = probe(dir(), &with_methods(Disk::default(), [Fails, Short, Takes(200), FallsBack]), now);
    assert_eq!(found.picked, Method::Fdatasync);
    for (row, message) in [(0, "os error 5"), (1, "short write, 512 of 4096"), (3, "no such thing")] {
        let why = found.rows[row].outcome.as_ref().unwrap_err();
        assert!(why.contains(message), "{why}");
    }
    let found =
        probe(dir(), &with_methods(Disk::default(), [NotOpened, NotOpened, NotOpened, NotOpened]), now);
    assert_eq!(found.picked, Method::Auto);
    assert!(found.rows.iter().all(|row| row.outcome.as_ref().unwrap_err().contains("os error 1")));

    let disk = Disk::default();
    disk.configure(|disk| disk.full = true);
    let full = with_methods(disk, [Takes(1); 4]);
    let found = probe(dir(), &full, now);
    assert_eq!(found.picked, Method::Auto);
    assert!(found.rows.iter().all(|row| row.outcome.as_ref().unwrap_err().contains("os error 28")));
}

#[test]
fn stops_early_on_a_slow_disk() {
    use Behavior::Takes;
    let start = now();
    // Rounds of 32 ms.
    let found = probe(
        dir(),
        &with_methods(Disk::default(), [Takes(4000), Takes(4000), Takes(7000), Takes(1000)]),
        now,
    );
    let took = now() - start;
    assert!(took >= Duration::from_millis(250) && took <= Duration::from_millis(264), "{took:?}");
    assert_eq!(found.picked, Method::Ring);
    // Too slow to collect enough samples.
    let found = probe(
        dir(),
        &with_methods(Disk::default(), [Takes(40_000), Takes(40_000), Takes(70_000), Takes(1000)]),
        now,
    );
    assert_eq!(found.picked, Method::Auto);
}
