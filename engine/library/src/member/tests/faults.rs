//! Backpressure, a full disk and storage errors.

use std::sync::atomic::AtomicBool;
use std::sync::mpsc::channel;
use std::{io, thread};

use base::files;
use entries::SpaceEffect;
use harness::fake_disk::{FailingFile, Hooked, Operation};

use super::*;

const VALUE_BYTES: usize = 1 << 20;

/// A member whose memory is full at 32 MiB, and its database file.
pub(super) fn with_failing_database(dir: &Path, mut options: Settings) -> (Member, Arc<FailingFile>) {
    let file = Arc::new(FailingFile::open(&dir.join("db")));
    options.database = Some(file.clone());
    options.checkpoints.dirty_bytes = 1 << 20;
    options.wal.segment_bytes = 8 << 20;
    (try_open(&dir.join("data"), options).unwrap(), file)
}

#[test]
fn writers_wait_while_too_many_extents_are_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (member, file) = with_failing_database(dir.path(), options());
    let (release, released) = channel();
    *file.sync_gate.lock().unwrap() = Some(released);
    thread::scope(|scope| {
        scope.spawn(|| member.checkpoint().unwrap());
        wait_until("the sync has begun", || file.sync_gate.try_lock().map_or(true, |gate| gate.is_none()));
        let writer =
            scope.spawn(|| (0..48).for_each(|_| _ = put(&member, "key", &vec![1; VALUE_BYTES]).unwrap()));
        wait_until("memory is full", || !member.shared.has_memory(SpaceEffect::Needs));
        // The revocation of a lease that does not exist still goes through the log.
        (0..20).for_each(|_| assert!(matches!(member.revoke_lease(1), Err(Error::LeaseNotFound))));
        let (revision, has_finished) = (member.reader().view().revision(), writer.is_finished());
        release.send(()).unwrap();
        // Extents may take three quarters of the memory for changes.
        assert!(revision <= 27 && !has_finished, "revision {revision}");
    });
    assert_eq!(member.reader().view().revision(), 49);
}

#[test]
fn a_full_database_disk_is_an_error_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    let advance = manual_clock(&mut options);
    let (member, file) = with_failing_database(dir.path(), options);
    file.max_bytes.store(0, Ordering::SeqCst);
    let error = (0..100).find_map(|_| put(&member, "key", &vec![1; VALUE_BYTES]).err());
    assert!(matches!(&error, Some(Error::NoSpace { path }) if path.ends_with("member/db")), "{error:?}");
    member.checkpoint().unwrap();
    file.max_bytes.store(u64::MAX, Ordering::SeqCst);
    advance(60);
    wait_until("a put succeeds", || put(&member, "key", b"again").is_ok());
    wait_until("a checkpoint succeeds", || member.checkpoint().is_ok());
    member.close().unwrap();
}

#[test]
fn a_full_log_disk_is_an_error_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let is_full = Arc::new(AtomicBool::new(false));
    let hook = Arc::clone(&is_full);
    let io = Hooked::new(move |operation| match operation {
        Operation::Grow if hook.load(Ordering::SeqCst) => Err(io::ErrorKind::StorageFull.into()),
        _ => Ok(()),
    });
    let mut options = Settings { wal_io: Arc::new(io), ..options() };
    // No checkpoint becomes due, so no segment is recycled.
    drop(manual_clock(&mut options));
    let member = try_open(dir.path(), options).unwrap();
    is_full.store(true, Ordering::SeqCst);
    let error = (0..100).find_map(|_| put(&member, "key", &[1; 20_000]).err());
    assert!(matches!(&error, Some(Error::NoSpace { path }) if path.ends_with("member/wal")), "{error:?}");
    is_full.store(false, Ordering::SeqCst);
    wait_until("a put succeeds", || put(&member, "key", &[2; 20_000]).is_ok());
    member.close().unwrap();
}

#[test]
fn deletions_continue_while_the_log_cannot_grow() {
    const KEYS: usize = 200;
    let dir = tempfile::tempdir().unwrap();
    let is_full = Arc::new(AtomicBool::new(false));
    let hook = Arc::clone(&is_full);
    let io = Hooked::new(move |operation| match operation {
        Operation::Grow if hook.load(Ordering::SeqCst) => Err(io::ErrorKind::StorageFull.into()),
        _ => Ok(()),
    });
    let name = |key: usize| format!("{key:03}/{}", "n".repeat(2000));
    let member = open(dir.path());
    (0..KEYS).for_each(|key| _ = put(&member, &name(key), b"v").unwrap());
    member.close().unwrap();
    drop(member);
    let mut options = Settings { wal_io: Arc::new(io), ..options() };
    // No checkpoint becomes due.
    drop(manual_clock(&mut options));
    is_full.store(true, Ordering::SeqCst);
    let member = try_open(dir.path(), options).unwrap();
    for key in 0..KEYS {
        delete(&member, &name(key), "").unwrap();
    }
    kill(member);
    let member = open(dir.path());
    assert!((0..KEYS).all(|key| get(&member, &name(key)).is_none()));
}

#[test]
fn a_log_write_that_finds_the_disk_full_removes_the_spares() {
    let dir = tempfile::tempdir().unwrap();
    let is_full = Arc::new(AtomicBool::new(false));
    let hook = Arc::clone(&is_full);
    let log = files::wal(dir.path());
    let has_spares = move || {
        let mut files = std::fs::read_dir(&log).unwrap().flatten();
        files.any(|file| file.file_name().to_string_lossy().contains("spare"))
    };
    let takes_space = has_spares.clone();
    let io = Hooked::new(move |operation| {
        if operation == Operation::WriteDurable && hook.load(Ordering::SeqCst) {
            if takes_space() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            hook.store(false, Ordering::SeqCst);
        }
        Ok(())
    });
    let mut options = Settings { wal_io: Arc::new(io), ..options() };
    drop(manual_clock(&mut options));
    let member = try_open(dir.path(), options).unwrap();
    (0..20).for_each(|_| _ = put(&member, "key", &incompressible(100_000)).unwrap());
    member.checkpoint().unwrap();
    wait_until("there are spares", || put(&member, "key", b"").is_ok() && has_spares());
    is_full.store(true, Ordering::SeqCst);
    put(&member, "key", b"last").unwrap();
    kill(member);
    assert_eq!(get(&open(dir.path()), "key").unwrap(), b"last");
}

#[test]
fn verifications_expire_in_a_member_that_is_only_read() {
    use std::os::unix::fs::FileExt as _;
    const VALUE: &[u8] = b"a value that is easy to find";
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    options.compression = options.compression.enabled(false);
    let member = try_open(dir.path(), options.clone()).unwrap();
    put(&member, "key", VALUE).unwrap();
    member.close().unwrap();
    drop(member);
    let member = try_open(dir.path(), Settings { is_read_only: true, ..options }).unwrap();
    // Unlike `get`, this relies on earlier verifications.
    let read = || member.reader().view().get_key_value(b"key", 0).map(|found| found.unwrap().value.to_vec());
    assert_eq!(read().unwrap(), VALUE);
    let path = &member.shared.paths.database;
    let bytes = std::fs::read(path).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    for (offset, _) in bytes.windows(VALUE.len()).enumerate().filter(|(_, window)| *window == VALUE) {
        file.write_all_at(b"A", offset as u64).unwrap();
    }
    member.shared.skip_verification_lifetime();
    read().unwrap_err();
}

#[test]
fn a_failed_write_reaches_every_waiting_and_later_call() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::<Gate>::default();
    let hook = Arc::clone(&gate);
    let io = Hooked::new(move |operation| {
        if operation != Operation::WriteDurable {
            return Ok(());
        }
        hook.pass();
        if hook.arrived.load(Ordering::SeqCst) > 0 { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
    });
    // Without a tick, the log is not sealed.
    let options_with_io = Settings { wal_io: Arc::new(io), tick: 10 * TIMEOUT, ..options() };
    let member = try_open(dir.path(), options_with_io).unwrap();
    let mut watcher = watch(&member);
    put(&member, "key", b"acknowledged").unwrap();
    gate.set_closed(true);
    let mut results: Vec<_> = thread::scope(|scope| {
        let spawn_writer = || scope.spawn(|| put(&member, "key", b"lost").map(drop));
        let mut writers = vec![spawn_writer()];
        wait_until("a write has begun", || gate.arrived.load(Ordering::SeqCst) > 0);
        writers.extend([(); 4].map(|()| spawn_writer()));
        wait_until("the others wait for it", || queued(&member) == 4);
        gate.set_closed(false);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    results.extend([
        put(&member, "key", b"").map(drop),
        member.checkpoint(),
        member.defragment(),
        member.check(),
        member.close(),
    ]);
    let end = watcher.try_recv().unwrap_err().to_string();
    assert!(end.contains(".wal") && end.contains("os error 5"), "{end}");
    assert_eq!(results.len(), 10);
    for result in results {
        assert!(matches!(&result, Err(error @ Error::Io { .. }) if error.to_string() == end), "{result:?}");
    }
    drop((member, watcher));
    assert_eq!(get(&open(dir.path()), "key").unwrap(), b"acknowledged");
}

#[test]
fn scrubbing_poisons_a_member_whose_database_is_unreadable() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    options.scrub_interval = Some(Duration::from_millis(100));
    let (member, file) = with_failing_database(dir.path(), options);
    put(&member, "key", b"value").unwrap();
    member.checkpoint().unwrap();
    file.readable_bytes.store(0, Ordering::SeqCst);
    wait_until("the scrubber finds the error", || member.check().is_err());
    let error = put(&member, "key", b"value").unwrap_err();
    assert!(matches!(&error, Error::Io { path, .. } if path.ends_with("member/db")), "{error}");
}

#[test]
fn a_writer_that_finds_the_database_stopped_reports_the_failure_of_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (member, file) = with_failing_database(dir.path(), options());
    put(&member, "key", b"value").unwrap();
    // A gate without a sender fails the next sync.
    *file.sync_gate.lock().unwrap() = Some(channel().1);
    let of_checkpoint = member.checkpoint().unwrap_err().to_string();

    let paths = &member.shared.paths;
    let stopped = paths.of_engine(engine::Error::Poisoned);
    assert_ne!(stopped.to_string(), of_checkpoint);
    assert_eq!(paths.with_first_cause(stopped, &member.shared.reader).to_string(), of_checkpoint);
}

#[test]
fn a_panic_on_the_thread_of_a_writer_poisons_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let writer = thread::current().id();
    let mut panicking = options();
    panicking.observer = Some(Arc::new(move |_| assert_ne!(thread::current().id(), writer, "planted")));
    let member = try_open(dir.path(), panicking).unwrap();
    wait_until("a put panics", || {
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| put(&member, "key", b""))).is_err()
    });
    wait_until("the member has failed", || member.check().is_err());
    assert!(matches!(member.close(), Err(Error::Io { .. })));
    drop(member);
    assert!(get(&open(dir.path()), "key").is_some());
}

#[test]
fn an_option_lowers_the_limit_of_memory() {
    const LIMIT: usize = 4 << 20;
    let dir = tempfile::tempdir().unwrap();
    let options = Settings { max_changed_bytes: Some(LIMIT), polls: false, tick: 10 * TIMEOUT, ..options() };
    let (member, file) = with_failing_database(dir.path(), options);
    let (release, released) = channel();
    *file.sync_gate.lock().unwrap() = Some(released);
    thread::scope(|scope| {
        scope.spawn(|| member.checkpoint().unwrap());
        wait_until("the sync has begun", || file.sync_gate.try_lock().map_or(true, |gate| gate.is_none()));
        scope.spawn(|| (0..24).for_each(|_| _ = put(&member, "key", &incompressible(VALUE_BYTES)).unwrap()));
        wait_until("memory is full", || !member.shared.has_memory(SpaceEffect::Needs));
        assert!(member.reader().view().revision() as usize <= 2 + LIMIT / VALUE_BYTES);
        release.send(()).unwrap();
    });
    assert_eq!(member.reader().view().revision(), 25);
}

#[test]
fn a_corrupt_log_is_replaced_without_a_loss() {
    use std::os::unix::fs::FileExt as _;
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    let advance = manual_clock(&mut options);
    // No checkpoint becomes due.
    options.checkpoints.spacing = Duration::MAX;
    options.checkpoints.interval = Duration::MAX;
    options.scrub_interval = Some(Duration::from_secs(1));
    let member = try_open(dir.path(), options).unwrap();
    (0..3).for_each(|key| _ = put(&member, &format!("{key}"), &incompressible(8000)).unwrap());
    let segment = files::wal(dir.path()).join("0000000000000001.wal");
    std::fs::File::options().write(true).open(&segment).unwrap().write_all_at(&[7; 100], 6000).unwrap();
    wait_until("the segment is released", || {
        advance(1);
        !segment.exists()
    });
    put(&member, "later", b"").unwrap();
    kill(member);
    assert_eq!(open(dir.path()).reader().view().revision(), 5);
}
