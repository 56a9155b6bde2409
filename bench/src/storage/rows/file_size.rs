//! The file size after many overwrites, without a manual defragmentation.

use std::time::{Duration, Instant};

use graven::Store;

use super::{RowKind, Space};
use crate::error::Result;
use crate::storage::drive::{Pace, drive, flush, for_requests};
use crate::storage::load::{fill, random_puts};
use crate::storage::report::{Row, Spec};
use crate::storage::{Bench, Repeat, measure};

pub(super) const KIND: RowKind = RowKind {
    name: "file-size",
    title: "file after 10 M overwrites of 100 k keys and a compaction, no manual defragmentation",
    minutes: 2.5,
    space: |sizes| Space {
        written: sizes.overwrites * 1200 + sizes.log_bytes(),
        at_once: sizes.overwrites * 450 + sizes.log_bytes(),
    },
    run,
};

const KEY: usize = 48;
const VALUE: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The row ends when automatic defragmentation has been idle for this long. It exceeds that mode's initial delay.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

const SPECS: [Spec; 5] = [
    Spec::at_most("file / live data", "", 1.3),
    Spec::shown("file / bytes of keys and values", ""),
    Spec::shown("file", "MB"),
    Spec::shown("live data", "MB"),
    Spec::shown("file before the compaction", "MB"),
];

fn run(kind: &RowKind, bench: &mut Bench) -> Result<Row> {
    let scratch = bench.dir.scratch_dir(kind.name)?;
    let (overwrites, keys) = (bench.sizes.overwrites, bench.sizes.overwritten_keys);
    let row = measure(kind, bench, SPECS, 1, Repeat::No, |bench| {
        let options = bench.sizes.options(bench.method);
        let options = options.member_options(|member| member.auto_defragment = true);
        let store = options.open(scratch.path())?;
        fill(&bench.stop, &store, 0, keys, VALUE)?;
        let next = random_puts(keys, VALUE, 41);
        drive(&store, Pace::Callers(256), &bench.stop, next, for_requests(overwrites))?;
        flush(&store)?;
        let before = store.member().sizes();
        store.compact(store.revision()?)?;
        flush(&store)?;
        wait_until_idle(bench, &store)?;
        let after = store.member().sizes();
        store.close()?;
        let (file, live) = (after.file_bytes as f64, after.live_bytes as f64);
        let stored = (keys * (KEY + VALUE) as u64) as f64;
        Ok([file / live, file / stored, file / 1e6, live / 1e6, before.file_bytes as f64 / 1e6])
    })?;
    let conditions = format!(
        "{overwrites} random puts of 256 B on {keys} keys of 48 B, then one compaction at the newest revision, \
         followed by automatic defragmentation"
    );
    Ok(Row { conditions, ..row })
}

/// Waits until automatic defragmentation has nothing more to do.
fn wait_until_idle(bench: &Bench, store: &Store) -> Result<()> {
    let mut idle_since = Instant::now();
    while idle_since.elapsed() < IDLE_TIMEOUT {
        bench.stop.sleep(POLL_INTERVAL)?;
        store.member().check()?;
        if store.member().maintenance().is_defragmenting {
            idle_since = Instant::now();
        }
    }
    Ok(())
}
