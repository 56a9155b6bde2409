//! Hosts with unusual settings and file systems. Each test has mounts of its own, which end with its process.

use std::fs;
use std::path::Path;
use std::process::Command;

use graven::Store;
use harness::test_support::incompressible;

use super::{in_own_process, system};

/// Runs `body` with an empty directory, in a process and a mount namespace of its own.
fn with_own_mounts(test: &str, body: impl FnOnce(&Path)) {
    if !system::may_mount_or_skip() {
        return;
    }
    in_own_process(&format!("mounts::{test}"), |dir| {
        assert!(system::unshare_mounts());
        run(dir, "mount --make-rprivate /");
        body(dir);
    });
}

fn run(dir: &Path, script: &str) {
    assert!(
        Command::new("sh").args(["-ec", script]).current_dir(dir).status().unwrap().success(),
        "{script}"
    );
}

#[test]
fn a_store_grows_in_an_empty_jail_under_strict_overcommit() {
    with_own_mounts("a_store_grows_in_an_empty_jail_under_strict_overcommit", |dir| {
        run(dir, "echo 2 >mode; mount --bind mode /proc/sys/vm/overcommit_memory");
        let store = Store::open(dir.join("store")).unwrap();
        store.put("key", "value").unwrap();
        fs::create_dir(dir.join("jail")).unwrap();
        system::change_root(&dir.join("jail"));

        let value = incompressible(1 << 20);
        for key in 0..12 {
            store.put([key], &value).unwrap();
        }
        assert_eq!(store.get([11]).unwrap().unwrap(), value);
        store.close().unwrap();
    });
}

#[cfg(not(feature = "portable"))]
#[test]
fn a_reader_refreshes_after_an_overlay_has_forgotten_its_inode_numbers() {
    with_own_mounts("a_reader_refreshes_after_an_overlay_has_forgotten_its_inode_numbers", |dir| {
        run(
            dir,
            "mkdir lower top merged; mount -t tmpfs none top; mkdir top/upper top/work
             mount -t overlay -o lowerdir=lower,upperdir=top/upper,workdir=top/work,xino=off none merged",
        );
        let path = dir.join("merged/store");
        let options = graven::Options::new().shared(true);
        options.open(&path).unwrap().put("key", "first").unwrap();
        let reader = options.clone().read_only(true).open(&path).unwrap();

        // This drops the unused directories from the cache, as a lack of memory does.
        run(dir, "mount --options-mode ignore -o remount merged");
        options.open(&path).unwrap().put("key", "second").unwrap();
        assert_eq!(reader.refresh(), Ok(3));
        assert_eq!(reader.get("key").unwrap().unwrap(), b"second");
    });
}
