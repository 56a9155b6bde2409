//! What a transaction writes and reads, and what the others see of it.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType};
use base::thresholds::Draw;
use engine::End;
use harness::fake_disk::{DATABASE, Op};
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use state::kv::Operation;

use super::*;

fn random_key(rng: &mut ChaCha8Rng) -> String {
    format!("key/{:03}", rng.random_range(0..700))
}

fn write_randomly(rng: &mut ChaCha8Rng, writer: &mut KeyWriter<'_>, model: &mut Model, lease: i64) {
    let key = random_key(rng).into_bytes();
    match rng.random_range(0..200) {
        0 => {
            let range = KeyRange { start: key.into(), end: End::Before(random_key(rng).into()) };
            let before = model.len();
            model.retain(|key, _| !range.contains(key));
            assert_eq!(writer.delete_range(&range).unwrap(), (before - model.len()) as u64);
        }
        1..30 => {
            writer.delete(&key).unwrap();
            model.remove(&key);
        }
        _ => {
            let value = vec![rng.random(); rng.random_range(0..3000)];
            let lease = if rng.random_bool(0.3) { lease } else { 0 };
            writer.put(&key, &value, lease).unwrap();
            model.insert(key, (value, lease));
        }
    }
}

/// Leaves a checkpoint, a compaction or a defragmentation in progress, or none.
fn start_maintenance(rng: &mut ChaCha8Rng, member: &Member, revision: i64) {
    match rng.random_range(0..4) {
        0 => member.compactor.compact_exactly(revision).unwrap(),
        1 => _ = member.shared.requested_checkpoints.fetch_add(1, Ordering::SeqCst),
        2 => _ = member.shared.requested_defragmentations.fetch_add(1, Ordering::SeqCst),
        _ => {}
    }
    for _ in 0..rng.random_range(0..6) {
        member.proposals.queue().unwrap().step();
    }
}

#[test]
fn transactions_match_the_model_in_every_write_mode_beside_maintenance() {
    for seed in harness::test_size::seeds(0..sized(6, 60)) {
        println!("seed {seed}");
        Draw::new(seed).run(|| run_seed(seed));
    }
}

fn run_seed(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let mut options =
        Settings { syncs_writes: seed.is_multiple_of(3), buffers_writes: seed % 3 == 2, ..options_on(&disk) };
    options.compression = options.compression.enabled(seed.is_multiple_of(2));
    if seed % 4 >= 2 {
        options.max_changed_bytes = Some(MEMORY_BYTES_FOR_EXTENTS);
    }
    // Maintenance needs a clock that runs.
    options.clock = Arc::new(Instant::now);
    let member = try_open(dir.path(), options).unwrap();
    let watcher = watch(&member);
    let lease = member.grant_lease(Duration::from_secs(100_000)).unwrap();

    let mut model = Model::new();
    let mut last_commit = 0;
    let mut held = Vec::new();
    let mut durable = None;
    for round in 0..8 {
        let key = random_key(&mut rng);
        let revision = put(&member, &key, b"logged").unwrap();
        model.insert(key.into_bytes(), (b"logged".to_vec(), 0));
        start_maintenance(&mut rng, &member, revision);

        let mut transaction = member.begin_exclusive().unwrap();
        let mut changed = model.clone();
        for _ in 0..rng.random_range(1..6) {
            let written = transaction.write_keys(|writer| {
                for _ in 0..rng.random_range(20..150) {
                    write_randomly(&mut rng, writer, &mut changed, lease);
                }
            });
            written.unwrap();
            if rng.random_bool(0.5) {
                assert!(contents(&transaction.view().unwrap()) == changed);
            }
        }
        held.push((member.reader().view(), model.clone()));
        held.push((transaction.view().unwrap(), changed.clone()));
        if rng.random_bool(0.6) {
            assert_eq!(transaction.commit().unwrap(), revision + 1);
            durable = Some((disk.power_cut(seed), changed.clone()));
            last_commit = revision + 1;
            model = changed;
        } else {
            drop(transaction);
        }

        assert!(contents(&member.reader().view()) == model, "round {round}");
        assert_eq!(member.shared.hub.last_in_history(), last_commit);
        while held.len() > 3 {
            let (view, model) = held.swap_remove(rng.random_range(0..held.len()));
            assert!(contents(&view) == model, "round {round}");
        }
    }
    drop(watcher);

    member.revoke_lease(lease).unwrap();
    model.retain(|_, (_, attached)| *attached == 0);
    drop(held);
    member.wait_for_compaction().unwrap();
    member.defragment().unwrap();
    assert!(contents(&member.reader().view()) == model);
    assert_no_leak(member, &disk);
    if let Some((disk, model)) = durable {
        assert!(contents(&open_on(&disk, dir.path()).reader().view()) == model);
    }
}

#[test]
fn another_thread_writes_most_of_the_history_and_an_abort_frees_it() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_with_memory(&disk, dir.path(), MEMORY_BYTES_FOR_EXTENTS);
    let mut transaction = member.begin_exclusive().unwrap();
    let bytes_of_others = Arc::new(AtomicU64::new(0));
    let failed = transaction.write_keys(|writer| {
        let own_thread = std::thread::current().id();
        let counted = Arc::clone(&bytes_of_others);
        disk.set_hook(move |op| {
            if let Op::Write { file: DATABASE, bytes, .. } = op
                && std::thread::current().id() != own_thread
            {
                counted.fetch_add(bytes.len() as u64, Ordering::SeqCst);
            }
            None
        });
        (0..1000_u64).for_each(|key| writer.put(&key.to_be_bytes(), &incompressible(1000), 0).unwrap());
        // The call fails although it ignores this error.
        writer.put(b"key", b"", 7).unwrap_err();
    });
    assert!(matches!(failed, Err(Error::LeaseNotFound)));
    let bytes = bytes_of_others.load(Ordering::SeqCst);
    assert!(bytes > 750_000, "{bytes} bytes");
    drop(transaction);
    assert_eq!(count(&member), 0);
    assert_no_leak(member, &disk);
}

#[test]
fn changes_in_memory_stay_within_the_limit() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    let memory_bytes = || {
        let queue = member.proposals.queue().unwrap();
        queue.with_committer(|committer| Ok(committer.store().memory_bytes())).unwrap() as usize
    };
    let mut transaction = member.begin_exclusive().unwrap();
    for key in 0..5000_u32 {
        transaction.put(format!("{:050}", key * 7919 % 5000).as_bytes(), &[1; 200], 0).unwrap();
        drop(transaction.view().unwrap());
        assert!(memory_bytes() <= MEMORY_BYTES, "{} bytes after {key} keys", memory_bytes());
    }
    assert_eq!(transaction.delete_range(&KeyRange::all()).unwrap(), 5000);
    assert!(memory_bytes() <= MEMORY_BYTES);
    transaction.commit().unwrap();
    assert_no_leak(member, &disk);
}

#[test]
fn the_values_of_a_transaction_are_compressed_afterward() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let options =
        Settings { max_changed_bytes: Some(8 << 20), clock: Arc::new(Instant::now), ..options_on(&disk) };
    let member = try_open(dir.path(), options).unwrap();
    let mut transaction = member.begin_exclusive().unwrap();
    let value = incompressible(2000);
    for key in 0..3000 {
        transaction.put(format!("{key}").as_bytes(), &value, 0).unwrap();
    }
    transaction.commit().unwrap();
    wait_until("most values are compressed", || member.sizes().in_use_bytes < 2 << 20);
    assert!(member.reader().view().contents().has_compressed_values());
    assert_eq!(get(&member, "2999").unwrap(), value);
    assert_no_leak(member, &disk);
}

#[test]
fn an_error_ends_the_transaction_and_leaves_nothing() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    let lease = member.grant_lease(Duration::from_secs(100)).unwrap();
    put_with_lease(&member, "leased", b"", lease).unwrap();

    let too_large = vec![0; engine::MAX_PUT_BYTES];
    type IsExpected = fn(&Error) -> bool;
    let cases: [(&[u8], &[u8], i64, IsExpected); 3] = [
        (b"key", b"", lease + 1, |error| matches!(error, Error::LeaseNotFound)),
        (b"", b"", 0, |error| matches!(error, Error::EmptyKey)),
        (b"key", &too_large, 0, |error| matches!(error, Error::TooLarge { .. })),
    ];
    for (key, value, bad_lease, is_expected) in cases {
        let mut transaction = member.begin_exclusive().unwrap();
        transaction.put(b"leased", b"detached", 0).unwrap();
        transaction.put(b"attached", b"", lease).unwrap();
        put_many(&mut transaction, "new", 100).unwrap();
        assert!(is_expected(&transaction.put(key, value, bad_lease).unwrap_err()));
        assert!(is_expected(&transaction.commit().unwrap_err()));

        assert_eq!(count(&member), 1);
        assert_eq!(member.reader().view().lease_keys(lease).unwrap(), [&b"leased"[..]]);
        assert_eq!(member.leases(), [lease]);
    }
    assert_no_leak(member, &disk);
}

#[test]
fn an_alarm_rejects_puts_but_not_deletions() {
    let dir = memory_dir();
    let member = open_on(&Disk::new(Image::default()), dir.path());
    put(&member, "key", b"").unwrap();
    let alarm =
        AlarmRequest { action: AlarmAction::Activate as i32, member_id: 1, alarm: AlarmType::Nospace as i32 };
    member.proposals.propose(Request::encoded(Operation::Alarm, &alarm.encode_to_vec())).unwrap();
    assert!(matches!(commit_many(&member, "new", 1), Err(Error::NoSpace { .. })));

    let mut transaction = member.begin_exclusive().unwrap();
    assert_eq!(transaction.delete_range(&KeyRange::single("key")).unwrap(), 1);
    transaction.commit().unwrap();
    assert_eq!(count(&member), 0);
}

#[test]
fn a_transaction_without_changes_has_no_revision() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    let revision = put(&member, "key", b"").unwrap();
    assert_eq!(member.begin_exclusive().unwrap().commit().unwrap(), revision);

    let delete_nothing = || {
        let mut transaction = member.begin_exclusive().unwrap();
        transaction.delete(b"none").unwrap();
        assert_eq!(transaction.delete_range(&KeyRange::prefix(b"none")).unwrap(), 0);
        assert_eq!(transaction.view().unwrap().revision(), revision);
        transaction
    };
    let request = || put_request("logged", b"", 0);
    assert_eq!(delete_nothing().commit().unwrap(), revision);
    let mut changed = delete_nothing();
    changed.delete(b"key").unwrap();
    assert!(matches!(changed.commit_logged(request()), Err(Error::Rejected { .. })));
    assert_eq!(delete_nothing().commit_logged(request()), Ok(revision + 1));
    assert_eq!(count(&member), 2);
}
