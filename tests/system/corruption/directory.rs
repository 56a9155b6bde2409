//! Corruption of the data directory itself: its marker file, its type and its other contents.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::base::Bases;
use super::{Case, Corruption, Expect, Origin};

const MARKER: &str = "member/GRAVEN";

pub(crate) fn cases(bases: &Bases) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |kind, what: &str, expect, corrupt: Corruption| {
        cases.push(Case::new(kind, what, Origin::FullWal, expect, corrupt))
    };
    for (what, text) in [
        ("an empty marker", &b""[..]),
        ("a marker of nonsense", b"\xff\xfe\0\0"),
        ("a marker without its second line", b"graven data directory\n"),
        ("a marker of format 0", b"graven data directory\nformat 0\n"),
    ] {
        let corrupt = Box::new(move |data: &Path| fs::write(data.join(MARKER), text).unwrap());
        add("marker", what, Case::corrupt_file(MARKER), corrupt);
    }
    let corrupt = |data: &Path| fs::write(data.join(MARKER), "graven data directory\nformat 999\n").unwrap();
    add("future", "a directory of a future format", Expect::Unknown(MARKER.to_owned()), Box::new(corrupt));
    let corrupt = |data: &Path| fs::remove_file(data.join(MARKER)).unwrap();
    add("file", "no marker", Expect::Intact, Box::new(corrupt));
    let corrupt = |data: &Path| {
        fs::remove_file(data.join(MARKER)).unwrap();
        fs::create_dir(data.join(MARKER)).unwrap();
    };
    add("file", "the marker is a directory", Expect::Unknown(MARKER.to_owned()), Box::new(corrupt));
    let corrupt = |data: &Path| {
        fs::remove_file(data.join(MARKER)).unwrap();
        std::os::unix::fs::symlink(data.join(MARKER), data.join(MARKER)).unwrap();
    };
    add("file", "the marker is a link to itself", Expect::Unknown(MARKER.to_owned()), Box::new(corrupt));
    let corrupt = |data: &Path| fs::set_permissions(data, fs::Permissions::from_mode(0o777)).unwrap();
    add("mode", "writable by everybody", Expect::Intact, Box::new(corrupt));
    let corrupt = |data: &Path| fs::create_dir(data.join("lost+found")).unwrap();
    add("file", "lost+found beside the marker", Expect::Intact, Box::new(corrupt));
    let corrupt = |data: &Path| {
        fs::remove_dir_all(data).unwrap();
        fs::write(data, "a file").unwrap();
    };
    add("file", "a file instead of the directory", Expect::Rejected, Box::new(corrupt));
    let corrupt = |data: &Path| {
        fs::remove_dir_all(data).unwrap();
        std::os::unix::fs::symlink(data, data).unwrap();
    };
    add("file", "a link to itself instead of the directory", Expect::Rejected, Box::new(corrupt));
    let theirs = bases.other.data.join("member/wal");
    let corrupt = move |data: &Path| {
        fs::remove_dir_all(data.join("member/wal")).unwrap();
        super::base::copy(&theirs, &data.join("member/wal")).unwrap();
    };
    add("whole file", "another member's log", Case::corrupt_file("member/db"), Box::new(corrupt));
    cases
}
