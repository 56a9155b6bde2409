//! Checkpoints, compaction and defragmentation, by call and by themselves.

use super::*;

/// `None` if a checkpoint grows the file between the reads of its length and of its meta pages.
fn durable_index(dir: &Path) -> Option<u64> {
    Some(engine::applied(&engine::OsFile::open_read_only(&base::files::database(dir)).unwrap()).ok()?.index)
}

/// Writes 16 MiB of history, and returns the revision.
fn overwrite(member: &Member) -> i64 {
    (0..256).map(|_| put(member, "key", &incompressible(64 << 10)).unwrap()).last().unwrap()
}

#[test]
fn calls_wait_for_their_work_without_a_tick() {
    let dir = tempfile::tempdir().unwrap();
    let options = Settings { tick: 10 * TIMEOUT, polls: false, auto_defragment: false, ..options() };
    let member = try_open(dir.path(), options).unwrap();
    let revision = overwrite(&member);
    member.checkpoint().unwrap();
    assert_eq!(durable_index(dir.path()), Some(member.reader().view().applied().index));

    assert!(matches!(member.compactor.compact_exactly(revision + 1), Err(Error::FutureRevision { .. })));
    member.compactor.compact_exactly(revision).unwrap();
    let again = api::etcdserverpb::CompactionRequest { revision, physical: false }.encode_to_vec();
    let again = member.proposals.propose(Request::encoded(state::kv::Operation::Compaction, &again));
    assert!(matches!(again, Err(Error::Compacted { .. })));
    member.wait_for_compaction().unwrap();
    assert!(member.reader().view().data_bytes() < 3 * (64 << 10));

    let length = || std::fs::metadata(base::files::database(dir.path())).unwrap().len();
    let before = length();
    member.defragment().unwrap();
    assert!(before > 16 << 20 && length() < before / 4, "{before} {}", length());
    assert_eq!(member.sizes().file_bytes, length());
}

#[test]
fn a_call_does_not_wait_for_an_automatic_defragmentation() {
    take_over_automatic_defragmentation(Member::defragment);
    take_over_automatic_defragmentation(Member::shrink);
}

fn take_over_automatic_defragmentation(request: fn(&Member) -> Result<(), Error>) {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    let advance = manual_clock(&mut options);
    let member = try_open(dir.path(), options).unwrap();
    overwrite(&member);
    member.checkpoint().unwrap();
    member.compactor.compact_exactly(overwrite(&member)).unwrap();
    member.wait_for_compaction().unwrap();
    wait_until("an automatic defragmentation", || {
        advance(1);
        member.maintenance().is_defragmenting
    });

    // The clock stands still, so the automatic one would never end.
    let member = Arc::new(member);
    let caller = Arc::clone(&member);
    let call = std::thread::spawn(move || request(&caller));
    wait_until("the call returns", || call.is_finished());
    call.join().unwrap().unwrap();
    assert!(member.sizes().file_bytes < 8 << 20, "{:?}", member.sizes());
}

#[test]
fn an_idle_member_checkpoints_and_compacts_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Settings { retention: Some(Retention::Period(Duration::from_secs(100))), ..options() };
    let advance = manual_clock(&mut options);
    let member = try_open(dir.path(), options).unwrap();
    let revision = (0..10).map(|_| put(&member, "key", b"").unwrap()).last().unwrap();
    let applied = member.reader().view().applied().index;
    wait_until("a compaction", || {
        advance(10);
        member.reader().view().compact_revision() == revision
    });
    advance(300);
    wait_until("a checkpoint", || durable_index(dir.path()) >= Some(applied));
}

#[test]
fn closing_releases_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    // No checkpoint becomes due.
    drop(manual_clock(&mut options));
    let member = try_open(dir.path(), options).unwrap();
    (0..40).for_each(|_| _ = put(&member, "key", &incompressible(64 << 10)).unwrap());
    drop(member);
    let log = wal::inspect(&base::files::wal(dir.path()), Arc::new(wal::OsIo::new()))
        .unwrap()
        .rest
        .verdict
        .unwrap();
    assert!(log.last_index - log.start.index <= 4, "one segment is left: {log:?}");
}

#[test]
fn an_idle_member_finishes_its_work_and_then_sets_no_timer() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Settings { polls: false, ..options() };
    options.checkpoints.spacing = Duration::ZERO;
    let member = try_open(dir.path(), options).unwrap();
    let revision = (0..10).map(|_| put(&member, "key", b"").unwrap()).last().unwrap();
    member.compactor.compact_exactly(revision).unwrap();
    let applied = member.reader().view().applied().index;
    wait_until("a checkpoint", || durable_index(dir.path()) == Some(applied));
    wait_until("the thread sleeps without a timer", || member.shared.timer.is_asleep());
    assert_eq!(member.maintenance().compacted_revision, revision);
}
