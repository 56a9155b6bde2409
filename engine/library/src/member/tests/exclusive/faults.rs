//! Power cuts, failed operations, a full disk and a corrupt meta page.

use base::mutants::ExclusiveFault;
use harness::fake_disk::{DATABASE, Fault, Note, Op, Sampling, crash_points};
use harness::test_size;
use harness::test_size::sized;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::*;

const OLD_KEYS: u64 = 40;
const NEW_KEYS: u64 = 150;
const PAGE_BYTES: usize = 4096;

/// A member whose old keys are partly in the database and partly only in the log.
fn with_old_keys(disk: &Disk, dir: &Path) -> Member {
    let member = open_with_memory(disk, dir, MEMORY_BYTES_FOR_EXTENTS);
    for key in 0..OLD_KEYS {
        put(&member, &format!("old/{key}"), &incompressible(500)).unwrap();
        if key == OLD_KEYS / 2 {
            member.checkpoint().unwrap();
        }
    }
    member
}

fn replace_old_keys(member: &Member) -> Result<i64, Error> {
    let mut transaction = member.begin_exclusive()?;
    transaction.delete_range(&KeyRange::prefix(b"old/"))?;
    put_many(&mut transaction, "new", 100)?;
    // This value makes the transaction spill all its changes.
    transaction.put(b"new/large", &incompressible(MEMORY_BYTES_FOR_EXTENTS / 2), 0)?;
    put_many(&mut transaction, "new/more", NEW_KEYS as usize - 101)?;
    transaction.commit()
}

/// The index of the first entry that a server could send to a new member.
fn first_index(disk: &Disk, dir: &Path) -> u64 {
    let options = wal::Options { segment_bytes: wal::SMALL_SEGMENT_BYTES, ..options().wal };
    let (log, ..) =
        wal::Wal::open_without_entries(&base::files::wal(dir), Arc::new(disk.fork()), options).unwrap();
    log.first_index()
}

/// Opens the disk, and returns whether it has all of [`replace_old_keys`]. Fails unless it has all or nothing.
fn has_transaction(disk: &Disk, dir: &Path) -> Result<bool, String> {
    let first_index = first_index(disk, dir);
    let member = open_on(disk, dir);
    let view = member.reader().view();
    let counts = [b"old/", b"new/"].map(|prefix| view.count(&KeyRange::prefix(prefix), 0).unwrap());
    assert_eq!(contents(&view).len() as u64, counts[0] + counts[1]);
    drop(view);
    assert_no_leak(member, disk);
    match counts {
        [OLD_KEYS, 0] => Ok(false),
        [0, NEW_KEYS] if first_index > OLD_KEYS => Ok(true),
        [0, NEW_KEYS] => Err(format!("the log begins at {first_index}, and lacks the transaction")),
        _ => Err(format!("the old and the new keys are {counts:?}")),
    }
}

fn cut_power_at_each_sync(seed: u64) -> Result<(), String> {
    println!("seed {seed}");
    let dir = memory_dir();
    let disk = Disk::recording(Image::default());
    let member = with_old_keys(&disk, dir.path());
    disk.note(Note::Expectation(0));
    replace_old_keys(&member).unwrap();
    disk.note(Note::Expectation(1));
    kill(member);

    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut outcomes = [0, 0];
    crash_points(Image::default(), &disk.journal(), |point| {
        if point.notes.is_empty() {
            return Ok(());
        }
        // Each image has a random subset of the writes since the last sync.
        let sampling = Sampling { exhaustive_up_to: 1, samples: sized(2, 10) };
        let images = point.images(&mut rng, sampling, |image| {
            let is_committed = has_transaction(&Disk::new(image.clone()), dir.path())?;
            outcomes[usize::from(is_committed)] += 1;
            if point.notes.len() == 2 && !is_committed {
                return Err("an acknowledged transaction is lost".to_owned());
            }
            Ok(())
        });
        images.map(drop).map_err(|error| format!("crash point {}: {error}", point.number))
    })?;
    assert!(outcomes[0] > 10 && outcomes[1] > 2, "{outcomes:?}");
    Ok(())
}

#[test]
fn a_power_cut_leaves_all_or_nothing() {
    for seed in test_size::seeds(0..sized(1, 5)) {
        cut_power_at_each_sync(seed).unwrap();
    }
}

#[test]
fn a_log_that_lacks_the_transaction_is_found() {
    ExclusiveFault::KeepsEarlierEntries.plant();
    let finding = cut_power_at_each_sync(0).unwrap_err();
    assert!(finding.contains("lacks the transaction"), "{finding}");
}

#[test]
fn a_failure_of_each_operation_leaves_all_or_nothing() {
    let faults = [Fault::Eio, Fault::Enospc, Fault::Torn, Fault::LosesData, Fault::Interrupted];
    for seed in test_size::seeds(0..sized(2, 5)) {
        for number in 0.. {
            let fault = faults[seed as usize % faults.len()];
            let dir = memory_dir();
            let disk = Disk::new(Image::default());
            let member = with_old_keys(&disk, dir.path());
            disk.clear_faults();
            disk.fail_at(number, fault);
            let result = replace_old_keys(&member);
            if disk.failed().is_none() {
                result.unwrap();
                assert!(number > 20, "{number} operations");
                disk.clear_faults();
                break;
            }
            println!("seed {seed}: {fault:?} at {:?}: {result:?}", disk.trace().get(number as usize));

            let cut = disk.power_cut(number);
            disk.clear_faults();
            match &result {
                Ok(_) => kill(member),
                Err(Error::NoSpace { .. }) => {
                    assert_eq!(count(&member), OLD_KEYS);
                    // The store is usable.
                    replace_old_keys(&member).unwrap();
                    assert_no_leak(member, &disk);
                }
                Err(error) => {
                    assert!(matches!(error, Error::Io { .. }) && member.check().is_err(), "{error}");
                    drop(member);
                    has_transaction(&disk.fork(), dir.path()).unwrap();
                }
            }
            let is_committed = has_transaction(&cut, dir.path()).unwrap();
            match result {
                Ok(_) => assert!(is_committed),
                Err(Error::NoSpace { .. }) => assert!(!is_committed),
                Err(_) => {}
            }
        }
    }
}

#[test]
fn a_full_disk_leaves_nothing_and_keeps_the_reserve() {
    fill_the_disk(MEMORY_BYTES);
    fill_the_disk(MEMORY_BYTES_FOR_EXTENTS);
}

fn fill_the_disk(memory_bytes: usize) {
    let dir = memory_dir();
    let disk = Disk::new(Image::default());
    let member = open_with_memory(&disk, dir.path(), memory_bytes);
    commit_many(&member, "old", 3000).unwrap();
    let old = member.reader().view();
    // The file still grows once, so the transaction finds the disk full after several spills.
    disk.configure(|disk| disk.database_growths_left = Some(1));
    let mut transaction = member.begin_exclusive().unwrap();
    let error = put_many(&mut transaction, "new", 100_000).unwrap_err();
    assert!(matches!(&error, Error::NoSpace { path } if path.ends_with("member/db")), "{error}");

    let queue = member.proposals.queue().unwrap();
    let sizes = queue.with_committer(|committer| Ok(committer.store().sizes())).unwrap();
    assert!(sizes.file_bytes - sizes.in_use_bytes >= sizes.in_use_bytes / 3, "{sizes:?}");
    drop(transaction);

    assert_eq!(count(&member), 3000);
    put(&member, "key", b"fits at once").unwrap();
    commit_many(&member, "new", 10).unwrap();
    assert_eq!(contents(&old).len(), 3000);
    drop(old);
    assert_no_leak(member, &disk);
}

/// Flips a bit in the newest meta page, and opens the disk.
fn open_with_corrupt_meta_page(disk: &Disk, dir: &Path) -> Result<Member, Error> {
    let generation = engine::check(&disk.database()).unwrap().generation;
    let mut image = disk.image();
    image.file_mut(DATABASE)[generation as usize % 2 * PAGE_BYTES + 100] ^= 1;
    let disk = &Disk::new(image);
    assert_eq!(engine::check(&disk.database()).unwrap().generation, generation - 1);
    try_open(dir, options_on(disk))
}

/// Returns the number of keys after the corruption.
fn commit_and_corrupt(disk: &Disk) -> Result<u64, Error> {
    let dir = memory_dir();
    let member = with_old_keys(disk, dir.path());
    replace_old_keys(&member).unwrap();
    kill(member);
    open_with_corrupt_meta_page(disk, dir.path()).map(|member| count(&member))
}

#[test]
fn a_corrupt_meta_page_does_not_silently_lose_the_transaction() {
    let error = commit_and_corrupt(&Disk::new(Image::default())).unwrap_err();
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");

    ExclusiveFault::KeepsEmptyEntry.plant();
    assert_eq!(commit_and_corrupt(&Disk::new(Image::default())).unwrap(), OLD_KEYS);
}

#[test]
fn both_meta_pages_get_the_transaction_if_the_log_cannot_be_released() {
    let dir = memory_dir();
    let disk = Disk::new(Image::default());
    let member = with_old_keys(&disk, dir.path());
    let mut transaction = member.begin_exclusive().unwrap();
    put_many(&mut transaction, "new", NEW_KEYS as usize).unwrap();

    // The log's disk is full from the write of the meta page on.
    let mut is_full = false;
    disk.set_hook(move |op| match op {
        Op::Write { file: DATABASE, offset, .. } if *offset < 2 * PAGE_BYTES as u64 => {
            is_full = true;
            None
        }
        Op::WriteDurable { .. } if is_full => Some(Fault::Enospc),
        _ => None,
    });
    transaction.commit().unwrap();
    kill(member);
    let reopened = open_with_corrupt_meta_page(&disk, dir.path()).unwrap();
    assert_eq!(count(&reopened), OLD_KEYS + NEW_KEYS);
}
