//! A process with an address space limit can open a database, which leaves much of the limit unused.

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use engine::{CheckpointPolicy, MemoryPressure, Options, OsFile, Schedules, Store, SystemBucket};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Set for the child process: its additional address space, and the file.
const CHILD: &str = "GRAVEN_ADDRESS_SPACE_CHILD";

/// The current address space of this process, in bytes.
fn reserved() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = sizes.split(' ').next().unwrap().parse().unwrap();
    pages * rustix::param::page_size() as u64
}

#[test]
fn child() {
    let Ok(what) = std::env::var(CHILD) else { return };
    let (more, path) = what.split_once(' ').unwrap();
    let before = reserved();
    let maximum = getrlimit(Resource::As).maximum;
    let limit = before + more.parse::<u64>().unwrap();
    setrlimit(Resource::As, Rlimit { current: Some(limit), maximum }).unwrap();
    let file = Arc::new(OsFile::open(Path::new(path)).unwrap());
    let mut store = Store::open(file, Options::default()).unwrap_or_else(|error| panic!("{error}"));
    println!("took {} of {limit}", reserved() - before);
    for number in 0..20_000u32 {
        store.system_put(SystemBucket::Members, &number.to_be_bytes(), &[7; 1000]).unwrap();
    }
    store.publish();
    let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(done).unwrap();
    assert_eq!(store.reader().view().system_range(SystemBucket::Members).unwrap().len(), 20_000);
}

/// Writes until the schedules reports full memory, while no background write ever ends.
#[test]
fn overloaded_child() {
    let Ok(what) = std::env::var(CHILD) else { return };
    let (more, path) = what.split_once(' ').unwrap();
    let limit = reserved() + more.parse::<u64>().unwrap();
    let maximum = getrlimit(Resource::As).maximum;
    setrlimit(Resource::As, Rlimit { current: Some(limit), maximum }).unwrap();
    let mut store =
        Store::open(Arc::new(OsFile::open(Path::new(path)).unwrap()), Options::default()).unwrap();
    let policy = CheckpointPolicy { dirty_bytes: 256 << 20, ..Default::default() };
    let now = std::time::Instant::now();
    let mut schedules = Schedules::new(policy, now);
    let mut writes = Vec::new();
    loop {
        let mut write = store.begin();
        write.put(b"key", &vec![1; 1 << 20], 0).unwrap();
        write.finish().unwrap();
        store.publish();
        schedules.run_slices(&mut store, now, false, &mut || now).unwrap();
        writes.extend(schedules.begin_write(&mut store, now, false).unwrap());
        if schedules.pressure() == MemoryPressure::Overfull {
            return assert!(store.memory_bytes() <= limit / 8 / 2 + (2 << 20), "{}", store.memory_bytes());
        }
    }
}

#[test]
fn backpressure_begins_before_the_address_space_for_changes_runs_out() {
    for mebibytes in [300, 1500] {
        let dir = tempfile::tempdir().unwrap();
        let output = run_child("overloaded_child", &dir.path().join("db"), mebibytes << 20);
        assert!(output.status.success(), "{mebibytes} MiB: {output:?}");
    }
}

fn run(path: &Path, more: u64) -> Output {
    run_child("child", path, more)
}

fn run_child(test: &str, path: &Path, more: u64) -> Output {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", &format!("address_space::{test}"), "--nocapture"])
        .env(CHILD, format!("{more} {}", path.display()));
    command.output().unwrap()
}

#[test]
fn a_database_fits_the_address_space_limit() {
    for gibibytes in [1, 4, 16, 300] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        for _ in 0..2 {
            let output = run(&path, gibibytes << 30);
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{gibibytes} GiB: {output:?}");
            let numbers =
                printed.split("took ").nth(1).and_then(|rest| rest.lines().next()?.split_once(" of "));
            let (took, limit): (u64, u64) =
                numbers.map(|(took, limit)| (took.parse().unwrap(), limit.parse().unwrap())).unwrap();
            assert!(took <= limit / 8 * 5 + (1 << 20), "{took} of {limit}");
        }
    }
    let dir = tempfile::tempdir().unwrap();
    // Not even the shortest map fits.
    let output = run(&dir.path().join("db"), 0);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("address space"), "{output:?}");
}
