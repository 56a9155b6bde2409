//! The end of a lease whose deletions do not fit into memory.

use harness::fake_disk;

use super::*;

const KEYS: u64 = 3000;

/// Grants a lease, and attaches [`KEYS`] keys to it, of which a few are long.
fn grant_large_lease(member: &Member) -> i64 {
    let lease = member.grant_lease(Duration::from_secs(100)).unwrap();
    let mut transaction = member.begin_exclusive().unwrap();
    for key in 0..KEYS {
        let length = if key % 500 == 0 { 3000 } else { 100 };
        transaction.put(format!("{key:0length$}").as_bytes(), b"", lease).unwrap();
    }
    transaction.commit().unwrap();
    assert_eq!(member.reader().view().contents().count_lease_keys(lease).unwrap(), KEYS);
    lease
}

#[test]
fn a_large_lease_ends_at_one_revision_without_an_entry() {
    for expires in [false, true] {
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let mut options = options_on(&disk);
        let advance = manual_clock(&mut options);
        let member = try_open(dir.path(), options).unwrap();
        let mut watcher = watch(&member);
        let lease = grant_large_lease(&member);
        let other = member.grant_lease(Duration::from_secs(100_000)).unwrap();
        assert_eq!(put_with_lease(&member, "other", b"", other).unwrap(), 3);

        if expires {
            advance(101);
            wait_until("the lease expires", || received(&mut watcher).ends_with(&[4]));
        } else {
            assert_eq!(member.revoke_lease(lease).unwrap(), 4);
        }
        assert_eq!(member.shared.hub.last_in_history(), 4);
        drop(watcher);
        assert!(matches!(member.revoke_lease(lease), Err(Error::LeaseNotFound)));
        assert_eq!((count(&member), member.leases()), (1, vec![other]));

        let cut = disk.power_cut(0);
        assert_no_leak(member, &disk);
        let member = open_on(&cut, dir.path());
        assert_eq!((count(&member), member.leases()), (1, vec![other]));
    }
}

#[test]
fn a_large_lease_also_ends_on_a_full_disk() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = try_open(dir.path(), options_on(&disk)).unwrap();
    let mut watcher = watch(&member);
    let lease = grant_large_lease(&member);

    // The checkpoint before the deletions has nothing to write, but their first spill fails.
    disk.set_hook(|op| {
        let is_database = matches!(op, fake_disk::Op::Write { file: fake_disk::DATABASE, .. });
        is_database.then_some(fake_disk::Fault::Enospc)
    });
    assert_eq!(member.revoke_lease(lease).unwrap(), 3);
    assert_eq!((received(&mut watcher), member.shared.hub.last_in_history()), (vec![2, 3], 2));
    assert_eq!((count(&member), member.leases()), (0, vec![]));

    disk.clear_faults();
    member.close().unwrap();
    assert_eq!(engine::check(&disk.database()).unwrap().findings, []);
}
