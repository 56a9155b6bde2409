//! Corruption of the data directory itself: its marker file, its type and its other contents.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::base::Bases;
use super::{Case, Expect, Origin};

const MARKER: &str = "GRAVEN";

pub(crate) fn cases(bases: &Bases) -> Vec<Case> {
    let case = |kind, what: &str, expect, corrupt: Box<dyn Fn(&Path) + Send + Sync>| {
        Case::new(kind, what, Origin::FullWal, expect, corrupt)
    };
    let mut cases = Vec::new();
    for (what, text) in [
        ("an empty marker", &b""[..]),
        ("a marker of nonsense", b"\xff\xfe\0\0"),
        ("a marker without its second line", b"graven data directory\n"),
        ("a marker of format 0", b"graven data directory\nformat 0\n"),
    ] {
        let corrupt = Box::new(move |data: &Path| fs::write(data.join(MARKER), text).unwrap());
        cases.push(case("marker", what, Case::corrupt_file(MARKER), corrupt));
    }
    cases.push(case(
        "future",
        "a directory of a future format",
        Expect::Unknown(MARKER.to_owned()),
        Box::new(|data| fs::write(data.join(MARKER), "graven data directory\nformat 999\n").unwrap()),
    ));
    cases.push(case(
        "marker",
        "no marker",
        Case::corrupt_file(MARKER),
        Box::new(|data| fs::remove_file(data.join(MARKER)).unwrap()),
    ));
    cases.push(case(
        "file",
        "the marker is a directory",
        Expect::Unknown(MARKER.to_owned()),
        Box::new(|data| {
            fs::remove_file(data.join(MARKER)).unwrap();
            fs::create_dir(data.join(MARKER)).unwrap();
        }),
    ));
    cases.push(case(
        "file",
        "the marker is a link to itself",
        Expect::Unknown(MARKER.to_owned()),
        Box::new(|data| {
            fs::remove_file(data.join(MARKER)).unwrap();
            std::os::unix::fs::symlink(data.join(MARKER), data.join(MARKER)).unwrap();
        }),
    ));
    cases.push(case(
        "mode",
        "writable by everybody",
        Expect::Intact,
        Box::new(|data| fs::set_permissions(data, fs::Permissions::from_mode(0o777)).unwrap()),
    ));
    cases.push(case(
        "file",
        "lost+found beside the marker",
        Expect::Intact,
        Box::new(|data| fs::create_dir(data.join("lost+found")).unwrap()),
    ));
    cases.push(case(
        "file",
        "a file instead of the directory",
        Expect::Rejected,
        Box::new(|data| {
            fs::remove_dir_all(data).unwrap();
            fs::write(data, "a file").unwrap();
        }),
    ));
    cases.push(case(
        "file",
        "a link to itself instead of the directory",
        Expect::Rejected,
        Box::new(|data| {
            fs::remove_dir_all(data).unwrap();
            std::os::unix::fs::symlink(data, data).unwrap();
        }),
    ));
    let theirs = bases.other.data.join("member/wal");
    cases.push(case(
        "whole file",
        "another member's log",
        Case::corrupt_file("member/db"),
        Box::new(move |data| {
            fs::remove_dir_all(data.join("member/wal")).unwrap();
            super::base::copy(&theirs, &data.join("member/wal")).unwrap();
        }),
    ));
    cases
}
