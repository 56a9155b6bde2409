//! Readers in other processes, beside a writer that shares its store.
#![cfg(all(target_os = "linux", not(feature = "portable")))]

use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;

use base::mutants::SharingFault;
use graven::{Batch, Error, Options, Retention, Store, Transaction, View};
use harness::test_support::{Process, TIMEOUT, child_argument, child_command, memory_dir, wait_until};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;

use crate::setup::{contents, small};

const KEYS: u64 = 100;

fn writer_options() -> Options {
    small()
        .shared(true)
        .retention(Retention::All)
        .compression(false)
        .member_options(|member| member.buffer_bytes = Some(32 << 10))
}

fn reader_options() -> Options {
    small().shared(true).read_only(true)
}

/// The value of a key in a round. Some are longer than a page.
fn value(round: u64, key: u64) -> Vec<u8> {
    let repeats = if key.is_multiple_of(25) { 1000 } else { 20 };
    format!("{round:06}:{key:04};").repeat(repeats).into_bytes()
}

/// Replaces all values at one revision.
fn write_round(store: &Store, round: u64) -> i64 {
    let mut batch = Batch::new();
    batch.put("round", round.to_be_bytes());
    for key in 0..KEYS {
        batch.put(format!("key/{key:04}"), value(round, key));
    }
    store.write(&batch).unwrap()
}

/// Like [`write_round`], in a transaction that bypasses the log. It has spilled pages before it returns.
fn begin_unlogged_round(store: &Store, round: u64) -> Transaction {
    let mut transaction = store.begin_exclusive().unwrap();
    for key in 0..KEYS {
        transaction.put(format!("key/{key:04}"), value(round, key)).unwrap();
    }
    transaction.put("round", round.to_be_bytes()).unwrap();
    transaction
}

/// Writes a round, and a checkpoint without the earlier ones.
fn replace_all_pages(store: &Store, round: u64) {
    store.compact(write_round(store, round)).unwrap();
    store.member().wait_for_compaction().unwrap();
    store.member().checkpoint().unwrap();
}

/// The invariant: all values belong to one round, which is returned.
fn round_of(view: &View) -> Result<u64, String> {
    let round = view.get("round").map_err(|error| error.to_string())?.ok_or("no round")?;
    let round = u64::from_be_bytes(round.try_into().map_err(|_| "a malformed round")?);
    let mut key = 0;
    let scanned = view.scan("key/".."key0", |entry| {
        if entry.value != value(round, key) {
            return ControlFlow::Break(());
        }
        key += 1;
        ControlFlow::Continue(())
    });
    if scanned.map_err(|error| error.to_string())?.is_break() || key != KEYS {
        return Err(format!("key {key} does not belong to round {round}"));
    }
    Ok(round)
}

/// The child's work: refreshes and checks until it is killed. It also keeps one view for a long time.
fn read_until_killed(dir: &str) {
    let store = reader_options().open(dir).unwrap();
    let mut old = store.view().unwrap();
    let mut old_round = round_of(&old).unwrap();
    let mut last_round = None;
    // Bounded, in case the parent is killed first.
    let started = Instant::now();
    while started.elapsed() < 5 * TIMEOUT {
        store.refresh().unwrap();
        let round = round_of(&store.view().unwrap()).unwrap();
        assert!(Some(round) >= last_round, "round {round} follows {last_round:?}");
        assert_eq!(round_of(&old), Ok(old_round));
        if round >= old_round + 20 {
            old = store.view().unwrap();
            old_round = round;
        }
        if Some(round) != last_round {
            // One write for each line, so that a signal cannot cut it.
            std::io::stdout().write_all(format!("\nread round {round}.\n").as_bytes()).unwrap();
        }
        last_round = Some(round);
    }
}

fn spawn_reader(test: &str, dir: &Path) -> Process {
    Process::spawn(&mut child_command(&format!("other_processes::{test}"), dir)).unwrap()
}

fn await_round(reader: &mut Process, round: u64) {
    let line = reader.find_line(&[&format!("read round {round}.")]).unwrap();
    assert!(line.is_some(), "the reader has ended: {}", reader.log());
}

fn held_bytes(writer: &Store) -> u64 {
    writer.readers().unwrap().iter().map(|reader| reader.held_bytes).sum()
}

fn files_contain(dir: &Path, bytes: &[u8]) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            return files_contain(&path, bytes);
        }
        std::fs::read(path).unwrap_or_default().windows(bytes.len()).any(|window| window == bytes)
    })
}

#[test]
fn a_reader_sees_whole_revisions_beside_all_work_of_the_writer() {
    const TEST: &str = "a_reader_sees_whole_revisions_beside_all_work_of_the_writer";
    if let Some(dir) = child_argument() {
        return read_until_killed(&dir);
    }
    for seed in harness::test_size::seeds(0..2) {
        println!("seed {seed}");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        // Direct I/O needs a disk.
        let dir = if seed.is_multiple_of(2) { memory_dir() } else { tempfile::tempdir().unwrap() };
        let options = writer_options().compression(seed % 4 == 1 || seed % 4 == 2);
        let mut writer = options.open(&dir).unwrap();
        write_round(&writer, 0);
        let mut reader = spawn_reader(TEST, dir.path());

        for round in 1..=80 {
            let revision = match rng.random_range(0..8) {
                0 => begin_unlogged_round(&writer, round).commit().unwrap(),
                1 => {
                    drop(begin_unlogged_round(&writer, u64::from(u16::MAX)));
                    write_round(&writer, round)
                }
                _ => write_round(&writer, round),
            };
            match rng.random_range(0..16) {
                0..=2 => writer.member().checkpoint().unwrap(),
                3..=5 => writer.compact(revision).unwrap(),
                6 => writer.defragment().unwrap(),
                7 => {
                    writer.close().unwrap();
                    writer = options.open(&dir).unwrap();
                }
                // The reader may be stopped anywhere, also in its opening or in a refresh.
                8 | 9 => reader.signal(Signal::STOP).unwrap(),
                10 => reader.signal(Signal::CONT).unwrap(),
                11 => {
                    reader.signal(Signal::CONT).unwrap();
                    await_round(&mut reader, round);
                }
                12 if round.is_multiple_of(3) => {
                    assert_eq!(reader.exit_status(), None, "{}", reader.log());
                    reader.kill().unwrap();
                    reader = spawn_reader(TEST, dir.path());
                }
                _ => {}
            }
        }
        write_round(&writer, 81);
        reader.signal(Signal::CONT).unwrap();
        await_round(&mut reader, 81);
        writer.close().unwrap();
        reader.kill().unwrap();

        // The check finds pages that have leaked.
        let file = engine::OsFile::open_read_only(&base::files::database(dir.path())).unwrap();
        engine::check(&file).unwrap();
        assert_eq!(round_of(&small().open(&dir).unwrap().view().unwrap()), Ok(81));
    }
}

#[test]
fn a_stopped_reader_is_reported_and_holds_bounded_space_until_it_is_killed() {
    const TEST: &str = "a_stopped_reader_is_reported_and_holds_bounded_space_until_it_is_killed";
    if let Some(dir) = child_argument() {
        return read_until_killed(&dir);
    }
    let dir = memory_dir();
    let mut writer = writer_options().open(&dir).unwrap();
    replace_all_pages(&writer, 0);
    assert_eq!(writer.readers(), Ok(Vec::new()));
    let mut reader = spawn_reader(TEST, dir.path());
    await_round(&mut reader, 0);
    reader.signal(Signal::STOP).unwrap();
    let state_file = format!("/proc/{}/status", reader.pid());
    wait_until("the reader stops", || std::fs::read_to_string(&state_file).unwrap().contains("(stopped)"));
    let pinned_bytes = writer.database_bytes().unwrap();

    for round in 1..=30 {
        replace_all_pages(&writer, round);
        if round > 10 && round.is_multiple_of(4) {
            writer.close().unwrap();
            writer = writer_options().open(&dir).unwrap();
        }
    }
    writer.defragment().unwrap();
    // If the reader has ended, this fails with its exit status and its output.
    reader.signal(Signal::STOP).unwrap();
    let [report] = writer.readers().unwrap()[..] else { panic!("{:?}: {}", writer.readers(), reader.log()) };
    assert_eq!(report.process_id, reader.pid());
    assert!((KEYS * 200..=pinned_bytes).contains(&report.held_bytes), "{report:?} of {pinned_bytes}");
    assert!(writer.database_bytes().unwrap() <= 4 * pinned_bytes);
    let deleted = b"000000:0001;";
    assert!(files_contain(dir.path(), deleted));

    reader.kill().unwrap();
    assert_eq!(writer.readers(), Ok(Vec::new()));
    wait_until("the held pages are erased", || !files_contain(dir.path(), deleted));
    assert_eq!(round_of(&writer.view().unwrap()), Ok(30));
}

/// Reads an old view after the writer has replaced its pages.
fn read_old_view(fault: Option<SharingFault>) -> Result<u64, String> {
    let dir = memory_dir();
    let open_writer = || {
        let options = writer_options().member_options(|options| {
            options.wal_io = std::sync::Arc::new(Planting(fault));
        });
        options.open(&dir).unwrap()
    };
    let mut writer = open_writer();
    replace_all_pages(&writer, 0);
    let old = reader_options().open(&dir).unwrap().view().unwrap();
    for round in 1..=6 {
        replace_all_pages(&writer, round);
        if round == 1 {
            writer.close().unwrap();
            writer = open_writer();
        }
    }
    round_of(&old)
}

/// The system's files. It plants a fault in each thread that lists them, which the one that opens a store does first.
struct Planting(Option<SharingFault>);

impl wal::Io for Planting {
    fn list(&self, dir: &Path) -> std::io::Result<Vec<String>> {
        if let Some(fault) = self.0 {
            fault.plant();
        }
        wal::OsIo::new().list(dir)
    }

    fn open(
        &self,
        path: &Path,
        access: wal::Access,
        method: wal::Method,
    ) -> std::io::Result<Box<dyn wal::File>> {
        wal::OsIo::new().open(path, access, method)
    }

    fn rename(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        wal::OsIo::new().rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> std::io::Result<()> {
        wal::OsIo::new().sync_dir(dir)
    }

    fn remove(&self, path: &Path) -> std::io::Result<()> {
        wal::OsIo::new().remove(path)
    }
}

/// A reader whose pages are truncated dies of SIGBUS, so each run has a process of its own.
#[test]
fn a_writer_that_ignores_pins_is_found() {
    const FAULTS: [SharingFault; 2] = [SharingFault::IgnoresPins, SharingFault::ForgetsPinsAtRestart];
    if let Some(index) = child_argument() {
        let read = read_old_view(Some(FAULTS[index.parse::<usize>().unwrap()]));
        return println!("intact: {}; {read:?}", read == Ok(0));
    }
    assert_eq!(read_old_view(None), Ok(0));
    for (index, fault) in FAULTS.iter().enumerate() {
        let mut command =
            child_command("other_processes::a_writer_that_ignores_pins_is_found", index.to_string());
        let child = Process::spawn(&mut command).unwrap();
        let signal = std::os::unix::process::ExitStatusExt::signal(&child.wait().unwrap());
        let is_found = child.log().contains("intact: false") || signal == Some(Signal::BUS.as_raw());
        assert!(is_found, "{fault:?}: {}", child.log());
    }
}

#[test]
fn only_a_sharing_writer_opens_beside_a_reader() {
    let dir = memory_dir();
    let is_locked = |options: Options| matches!(options.open(&dir), Err(Error::Locked { .. }));
    assert!(matches!(reader_options().open(&dir), Err(Error::NotFound { .. })));

    let private = small().open(&dir).unwrap();
    private.put("key", "value").unwrap();
    assert!(is_locked(reader_options()) && is_locked(writer_options()));
    drop(private);

    let writer = writer_options().open(&dir).unwrap();
    assert!(is_locked(small()) && is_locked(writer_options()) && is_locked(small().read_only(true)));
    let reader = reader_options().open(&dir).unwrap();
    assert!(matches!(reader.put("key", "other"), Err(Error::ReadOnly { .. })));
    drop(writer);

    // A view keeps the locks of its store.
    let view = reader.view().unwrap();
    drop(reader);
    assert!(is_locked(small()));
    assert_eq!(
        state::data_dir::DataDir::open(dir.path(), None).map(drop).map_err(|_| "refused"),
        Err("refused")
    );
    drop(writer_options().open(&dir).unwrap());
    assert_eq!(view.get("key"), Ok(Some(b"value".into())));
    drop(view);
    small().open(&dir).unwrap();
}

#[test]
fn a_refresh_shows_each_write_that_has_returned() {
    let dir = memory_dir();
    let log_dir = memory_dir();
    let writer = writer_options().wal_dir(log_dir.path()).open(&dir).unwrap();
    let reader = reader_options().wal_dir(log_dir.path()).open(&dir).unwrap();
    for round in 0..60 {
        let before = reader.revision().unwrap();
        let revision = write_round(&writer, round);
        match round % 20 {
            7 => writer.member().checkpoint().unwrap(),
            19 => writer.defragment().unwrap(),
            _ => {}
        }
        assert_eq!(reader.revision(), Ok(before));
        assert_eq!(reader.refresh(), Ok(revision));
        assert_eq!(round_of(&reader.view().unwrap()), Ok(round));
    }

    let lease = writer.grant_lease(std::time::Duration::from_secs(10_000)).unwrap();
    writer.put_with_lease("leased", "", lease).unwrap();
    writer.delete_range("key/".."key0").unwrap();
    assert_eq!(reader.refresh(), writer.refresh());
    assert_eq!(contents(&reader), contents(&writer));
    assert!(reader.time_to_live(reader.leases().unwrap()[0]).unwrap().as_secs() > 9000);
    // A checkpoint may follow a refresh, and the child process of another test keeps the old pin until its exec.
    wait_until("a reader that has refreshed holds nothing", || {
        reader.refresh().unwrap();
        held_bytes(&writer) == 0
    });
}

#[test]
fn a_reader_needs_little_memory_whatever_the_writer_has_written() {
    /// The limit of the writer's changes, and one batch with its changes.
    const MAX_BYTES: usize = 11 << 20;
    type Fill = fn(&mut Batch, u64);
    let loads: [(&str, Fill); 4] = [
        ("large values", |batch, round| _ = batch.put(round.to_be_bytes(), vec![1; 1 << 20])),
        ("small values", |batch, round| {
            (0..2000).for_each(|key| _ = batch.put(format!("{round}/{key}"), [1; 200]));
        }),
        ("updates in many leaves", |batch, round| {
            (0..200).for_each(|key| _ = batch.put(long_key((round * 200 + key) * 4), ""));
        }),
        ("no changes", |batch, round| {
            (0..500).for_each(|key| _ = batch.delete(long_key(1_000_000 + round * 500 + key)));
        }),
    ];
    fn long_key(number: u64) -> String {
        format!("{number:08}{}", "k".repeat(1000))
    }

    for (name, fill) in loads {
        let dir = memory_dir();
        let writer = small().shared(true).memory_bytes(1 << 30).open(&dir).unwrap();
        if name == "updates in many leaves" {
            writer.transaction(|txn| (0..20_000).try_for_each(|key| txn.put(long_key(key), ""))).unwrap();
        }
        for round in 0..25 {
            let mut batch = Batch::new();
            fill(&mut batch, round);
            let revision = writer.write(&batch).unwrap();
            if round % 3 != 0 {
                continue;
            }

            let reader = reader_options().open(&dir).unwrap();
            assert_eq!(reader.refresh(), Ok(revision));
            let entry_bytes = reader.member().replayed_entries as usize * batch.size_bytes();
            let bytes = entry_bytes + reader.member().maintenance().changed_bytes;
            assert!(bytes <= MAX_BYTES, "{name}: {bytes} bytes in round {round}");
        }
    }
}

#[test]
fn a_refresh_shows_that_the_database_has_grown() {
    let dir = memory_dir();
    let writer = writer_options().open(&dir).unwrap();
    let reader = reader_options().open(&dir).unwrap();
    let value = harness::test_support::incompressible(4 << 20);
    writer.put("large", &value).unwrap();
    writer.member().checkpoint().unwrap();
    reader.refresh().unwrap();
    assert!(reader.database_bytes().unwrap() > value.len() as u64);
}

#[test]
fn a_reader_sees_no_write_before_it_is_durable() {
    let dir = memory_dir();
    // The writer never syncs by itself.
    let options = writer_options().member_options(|options| options.tick = 10 * TIMEOUT);
    let writer = options.sync_writes(false).open(&dir).unwrap();
    let reader = reader_options().open(&dir).unwrap();
    let revision = writer.put("key", "value").unwrap();
    assert_eq!(reader.refresh(), Ok(revision - 1));
    writer.sync().unwrap();
    assert_eq!(reader.refresh(), Ok(revision));
}

#[test]
fn a_reader_sees_an_unlogged_transaction_only_after_its_commit() {
    let dir = memory_dir();
    let writer = writer_options().open(&dir).unwrap();
    let first = write_round(&writer, 0);
    let reader = reader_options().open(&dir).unwrap();
    let old = reader.view().unwrap();
    let mut watcher = reader.watch("round"..).unwrap();

    let transaction = begin_unlogged_round(&writer, 1);
    assert_eq!(reader.refresh(), Ok(first));
    assert_eq!(round_of(&reader.view().unwrap()), Ok(0));
    let committed = transaction.commit().unwrap();
    // The log has this write, which must not be applied to a state without the transaction.
    let last = writer.put("zebra", "").unwrap();
    assert_eq!(reader.refresh(), Ok(last));
    assert_eq!(round_of(&reader.view().unwrap()), Ok(1));
    assert_eq!(round_of(&old), Ok(0));

    let events = std::iter::from_fn(|| watcher.try_recv().unwrap()).flatten();
    assert_eq!(events.map(|event| event.revision()).collect::<Vec<_>>(), [committed, last]);
}

#[test]
fn a_watcher_of_a_reader_fails_if_its_events_were_compacted() {
    let dir = memory_dir();
    let writer = writer_options().open(&dir).unwrap();
    let reader = reader_options().open(&dir).unwrap();
    let mut watcher = reader.watch("zebra"..).unwrap();
    writer.put("zebra", "").unwrap();
    writer.delete("zebra").unwrap();
    replace_all_pages(&writer, 0);
    reader.refresh().unwrap();
    assert!(matches!(watcher.try_recv(), Err(Error::Compacted { .. })));
}

#[test]
fn a_reader_needs_a_marker_to_lock() {
    let dir = memory_dir();
    let writer = writer_options().open(&dir).unwrap();
    replace_all_pages(&writer, 0);
    writer.close().unwrap();
    // With this file, a directory without a marker counts as complete.
    std::fs::write(base::files::member(dir.path()).join("wal-method"), "").unwrap();
    for marker in base::files::markers(dir.path()) {
        std::fs::remove_file(marker).unwrap();
    }
    assert!(matches!(reader_options().open(&dir), Err(Error::Unusable { .. })));
}
