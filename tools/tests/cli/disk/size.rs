//! `graven-disk size`. The target directory must be on a disk.

use std::process::Output;

use super::{assert_rejected, disk, entries};

fn size(arguments: &str) -> Output {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = disk(&["size", "--file-mib", "2", "--duration", "50ms"]);
    let output = command.arg(dir.path()).args(arguments.split(' ')).output().unwrap();
    assert_eq!(entries(dir.path()), [""; 0]);
    output
}

/// The needed figure and the verdict of a row.
fn row(output: &Output, name: &str) -> (String, String) {
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().find(|line| line.contains(name)).unwrap_or_else(|| panic!("{output:?}"));
    let cells: Vec<_> = line.split('|').map(str::trim).collect();
    (cells[2].to_owned(), cells[4].to_owned())
}

#[test]
fn the_requirements_follow_the_size_and_the_memory() {
    let small = size("--store-gib 1 --memory-gib 2 --copy-time 24h --allow-tmpfs");
    assert_eq!(row(&small, "random reads"), ("0".into(), "fit".into()));
    assert_eq!(row(&small, "free space").0, "3.5 GiB");

    let large = size("--store-gib 256 --memory-gib 128 --copy-time 1s --keys-per-second 1600000000");
    assert_eq!(row(&large, "random reads"), ("1,000,000,000".into(), "unfit".into()));
    for name in ["sequential writes", "sequential reads"] {
        assert_eq!(row(&large, name), ("256 GiB".into(), "unfit".into()));
    }
    assert_eq!(large.status.code(), Some(1));
}

#[test]
fn a_store_above_the_maximum_size_is_rejected() {
    assert_rejected(&size("--store-gib 257 --memory-gib 4"), "--store-gib");
}
