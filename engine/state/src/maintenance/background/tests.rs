//! Which jobs reach the background threads, and how they are paced.

use harness::fake_disk;

use super::*;

impl Background {
    fn with(jobs: Sender<Submitted>, done: Receiver<Done>) -> Background {
        let mut background = Background::default();
        background.queues.push(Queue { jobs, done, thread: None });
        background
    }
}

#[test]
fn a_job_runs_on_the_thread_whose_priority_it_needs() {
    let file = engine::OsFile::new(fake_disk::memory_file());
    let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    for (is_urgent, name) in [(false, "graven-background"), (true, "graven-job")] {
        let mut background = Background::with_threads().unwrap();
        let (wake, woken) = channel();
        background.on_done.get_or_init(|| Box::new(move || _ = wake.send(std::thread::current())));
        let counted = urgent_cpu_time();
        background.is_urgent = is_urgent;
        background.joins_on_drop = true;
        background.hash(store.reader().view(), store.reader(), 1, Arc::default());
        assert_eq!(woken.recv().unwrap().name(), Some(name));
        assert!(!is_urgent || urgent_cpu_time() > counted);
        assert!(matches!(background.collect(), Ok(Some(Completion::Hashed))));
    }
}

#[test]
fn an_urgent_job_yields_to_requests_unless_writes_wait_for_it() {
    let file = engine::OsFile::new(fake_disk::memory_file());
    let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let (mut background, worker) = Background::without_thread();
    background.is_urgent = true;
    for blocks_writes in [false, true] {
        background.blocks_writes = blocks_writes;
        background.is_hashing = false;
        background.hash(store.reader().view(), store.reader(), 1, Arc::default());
        assert_eq!(worker.work.try_recv().unwrap().yields, !blocks_writes);
    }
}

#[test]
fn at_most_one_hash_is_queued() {
    let dir = tempfile::tempdir().unwrap();
    let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
    let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let (jobs, work) = channel();
    let (report, done) = channel();
    let mut background = Background::with(jobs, done);
    for revision in 1..=100 {
        let mut write = store.begin();
        write.put(b"key", b"value", 0).unwrap();
        write.finish().unwrap();
        store.publish();
        let reader = store.reader();
        background.hash(reader.view(), reader, revision, Arc::default());
    }
    assert!(store.held_views().count() <= 2);
    let submitted = || match work.try_recv() {
        Ok(Submitted { job: Job::Hash { revision, .. }, .. }) => Some(revision),
        _ => None,
    };
    assert_eq!((submitted(), submitted()), (Some(1), None));
    for (expected, hashing) in [(Some(100), true), (None, false)] {
        report.send(Ok(Completion::Hashed)).unwrap();
        assert!(background.collect().unwrap().is_some());
        assert_eq!((submitted(), background.is_hashing()), (expected, hashing));
    }
}

#[test]
fn a_queued_hash_gives_up_its_view_for_a_backup() {
    let file = engine::OsFile::new(fake_disk::memory_file());
    let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let [backup, before] = [1, 2].map(|key| {
        let mut write = store.begin();
        write.put(&[key], b"value", 0).unwrap();
        write.finish().unwrap();
        store.publish();
        let view = store.reader().view();
        store.checkpoint_now().unwrap();
        view
    });
    let _priority = backup.prioritize();
    let (mut background, _worker) = Background::without_thread();
    background.is_hashing = true;
    background.hash(before, store.reader(), 1, Arc::default());
    for (max_bytes, held_views) in [(u64::MAX, 2), (0, 1)] {
        store.expire_views(max_bytes);
        background.drop_expired_hash();
        assert_eq!((store.held_views().count(), backup.is_expired()), (held_views, false));
    }
}

#[test]
fn slow_hashes_do_not_delay_the_removal_forever() {
    let dir = tempfile::tempdir().unwrap();
    let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
    let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let (jobs, _work) = channel();
    let (report, done) = channel();
    let mut background = Background::with(jobs, done);
    let start = Instant::now();
    let compact = |background: &mut Background, is_pending, elapsed: Duration| {
        background.observe_removal(is_pending, || start + elapsed);
        background.hash(store.reader().view(), store.reader(), 1, Arc::default());
    };
    for elapsed in [Duration::ZERO, MAX_REMOVAL_DELAY / 2, MAX_REMOVAL_DELAY] {
        compact(&mut background, true, elapsed);
    }
    report.send(Ok(Completion::Hashed)).unwrap();
    assert!(background.collect().unwrap().is_some() && !background.is_hashing());
    compact(&mut background, false, 2 * MAX_REMOVAL_DELAY);
    assert!(background.is_hashing());
}
