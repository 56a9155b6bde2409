//! Opening, locking, rejecting and migrating data directories.

use std::os::unix::fs::PermissionsExt;

use base::files;
use base::files::{FORMAT, LockError};

use super::*;

fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>, u32)> {
    let mut all = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(&next).unwrap() {
            let path = entry.unwrap().path();
            let mode = fs::metadata(&path).unwrap().mode();
            match path.is_dir() {
                true => {
                    all.push((path.clone(), Vec::new(), mode));
                    pending.push(path);
                }
                false => all.push((path.clone(), fs::read(&path).unwrap(), mode)),
            }
        }
    }
    all.sort();
    all
}

#[test]
fn creates_and_reopens_a_directory() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("deep/er");
    drop(DataDir::open(&path, None).unwrap());
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
    let again = DataDir::open(&path, None).unwrap();
    assert!(again.wal_dir().is_dir());
}

fn marker_text(format: u32) -> String {
    format!("graven data directory\nformat {format}\n")
}

/// A directory with these files, and an empty `member/wal`.
fn with_files(files: &[(&str, &str)]) -> tempfile::TempDir {
    let tmp = tempfile::tempdir().unwrap();
    fs::create_dir_all(tmp.path().join("member/wal")).unwrap();
    for (name, text) in files {
        let path = tmp.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    tmp
}

fn is_locked(path: &Path) -> bool {
    matches!(files::lock_existing(path), Err(LockError::Held(_)))
}

#[test]
fn migrates_an_earlier_directory_only_on_request() {
    for line_end in ["\n", "\r\n"] {
        let text = |format| marker_text(format).replace('\n', line_end);
        let tmp = with_files(&[("GRAVEN", &text(1)), ("member/db", "data")]);
        let earlier = tmp.path().join(MARKER);
        let own = files::marker(tmp.path());
        let before = contents(tmp.path());
        let dir = DataDir::open(tmp.path(), None).unwrap();
        assert_eq!(contents(tmp.path()), before);
        for _ in 0..2 {
            dir.raise_format().unwrap();
            assert_eq!(fs::read_to_string(&earlier).unwrap(), text(6));
            assert_eq!(fs::read_to_string(&own).unwrap(), marker_text(6));
            assert!(is_locked(&earlier) && is_locked(&own));
        }
    }
}

/// The earlier marker has either number. The new one is missing, is complete, or has its temporary name and any
/// length, with its bytes or with zeros.
#[test]
fn a_migration_continues_after_a_crash_at_any_point() {
    let whole = marker_text(FORMAT);
    let written = (0..=whole.len()).flat_map(|length| [whole[..length].to_owned(), "\0".repeat(length)]);
    let new = written.map(|text| Some(("member/GRAVEN.new", text)));
    let finished = with_files(&[("GRAVEN", &whole), ("member/GRAVEN", &whole), ("member/db", "data")]);
    let listing = |dir: &Path| -> Vec<_> {
        let relative =
            |(path, bytes, _): (PathBuf, _, _)| (path.strip_prefix(dir).unwrap().to_owned(), bytes);
        contents(dir).into_iter().map(relative).collect()
    };
    for (step, new) in new.chain([None, Some(("member/GRAVEN", whole.clone()))]).enumerate() {
        let earlier = marker_text(if new.is_none() || step % 3 == 0 { 1 } else { 6 });
        let mut files = vec![("GRAVEN", earlier.as_str()), ("member/db", "data")];
        files.extend(new.as_ref().map(|(name, text)| (*name, text.as_str())));
        let tmp = with_files(&files);
        DataDir::open(tmp.path(), None).unwrap().raise_format().unwrap();
        assert_eq!(listing(tmp.path()), listing(finished.path()), "{files:?}");
    }
}

#[test]
fn a_failed_migration_does_not_stop_the_member() {
    let tmp = with_files(&[("GRAVEN", &marker_text(2)), ("member/db", ""), ("member/GRAVEN.new/x", "")]);
    DataDir::open(tmp.path(), None).unwrap().raise_format().unwrap();
    assert!(!files::marker(tmp.path()).exists());
}

#[test]
fn a_running_earlier_release_keeps_its_directory() {
    let whole = marker_text(2);
    let tmp = with_files(&[("GRAVEN", &whole), ("member/GRAVEN", &whole), ("member/db", "")]);
    let _running = files::lock_existing(&tmp.path().join(MARKER)).unwrap();
    assert!(matches!(DataDir::open(tmp.path(), None), Err(DataDirError::Locked { .. })));
}

#[test]
fn other_entries_are_accepted_and_unchanged() {
    let tmp = with_files(&[("note", "m1"), (".snapshot/db", "old"), ("GRAVEN", "no marker")]);
    let before = contents(tmp.path());
    DataDir::open(tmp.path(), None).unwrap().raise_format().unwrap();
    let mut after = contents(tmp.path());
    after.retain(|(path, ..)| *path != files::marker(tmp.path()));
    assert_eq!(after, before);
}

#[test]
fn every_earlier_format_is_raised_and_keeps_its_witness() {
    for name in ["GRAVEN", "member/GRAVEN"] {
        for (earlier, format) in [(1, 6), (2, 6), (3, 6), (4, 7), (5, 7), (6, 6), (7, 7)] {
            let tmp = with_files(&[(name, &marker_text(earlier)), ("member/db", "")]);
            DataDir::open(tmp.path(), None).unwrap().raise_format().unwrap();
            for marker in files::markers(tmp.path()) {
                assert_eq!(fs::read_to_string(marker).unwrap(), marker_text(format), "{name}, {earlier}");
            }
        }
    }
}

#[test]
fn a_witness_raises_the_format_until_it_is_removed() {
    let tmp = with_files(&[("GRAVEN", &marker_text(2)), ("member/db", "")]);
    for (has_witness, format) in [(true, 7), (false, 6), (true, 7), (true, 7), (false, 6)] {
        let dir = DataDir::open(tmp.path(), None).unwrap();
        dir.raise_format().unwrap();
        dir.set_witness_format(has_witness).unwrap();
        dir.raise_format().unwrap();
        let texts = files::markers(tmp.path()).into_iter().map(|file| fs::read_to_string(file).unwrap());
        assert_eq!(texts.collect::<Vec<_>>(), [marker_text(format), marker_text(format)]);
        assert_eq!(dir.has_witness_format().unwrap(), has_witness);
        let refusal = dir.for_library(None).err().map(|error| error.to_string());
        assert_eq!(refusal.is_some_and(|text| text.contains("remove the witness first")), has_witness);
    }
}

#[test]
fn a_rejected_directory_is_unchanged() {
    let newer = marker_text(8);
    let cases: &[(&[(&str, &str)], &str)] = &[
        (
            &[("member/snap/db", "")],
            "it belongs to etcd; take over what is in it with: gravenutl import --from /",
        ),
        (&[("member/GRAVEN", &newer)], "has format 8"),
        (&[("GRAVEN", &newer), ("member/db", "")], "has format 8"),
        (&[("GRAVEN", &marker_text(2)), ("member/GRAVEN", &newer), ("member/db", "")], "has format 8"),
        (&[("member/GRAVEN", "hello\n")], "is corrupt: the first line"),
        (&[("member/GRAVEN", "graven data directory\n")], "is corrupt: the second line"),
        (&[("member/db", "")], "no member/GRAVEN file: put the missing files back"),
        (&[("member/UNFINISHED", "")], "repeat the restore or import"),
        (&[("db", ""), ("quota", "")], "give its parent as the data directory"),
    ];
    for (files, text) in cases {
        let tmp = with_files(files);
        let before = contents(tmp.path());
        let error = DataDir::open(tmp.path(), None).unwrap_err().to_string();
        assert!(error.contains(text), "{files:?}: {error}");
        assert_eq!(contents(tmp.path()), before, "{files:?}");
    }
}

/// The modes of a Kubernetes emptyDir, of a volume with fsGroup, and of umask 0002.
#[test]
fn accepts_and_keeps_any_directory_mode() {
    for mode in [0o777, 0o1777, 0o2770, 0o2775, 0o775, 0o755] {
        let tmp = tempfile::tempdir().unwrap();
        let set = || fs::set_permissions(tmp.path(), fs::Permissions::from_mode(mode)).unwrap();
        set();
        let dir = DataDir::open(tmp.path(), None).unwrap_or_else(|e| panic!("{mode:o}, empty: {e}"));
        assert_eq!(fs::metadata(dir.wal_dir()).unwrap().mode() & 0o777, 0o700, "ours stay private");
        drop(dir);
        for path in ["member", "member/wal"] {
            fs::set_permissions(tmp.path().join(path), fs::Permissions::from_mode(mode)).unwrap();
        }
        DataDir::open(tmp.path(), None).unwrap_or_else(|e| panic!("{mode:o}, again: {e}"));
        assert_eq!(fs::metadata(tmp.path()).unwrap().mode() & 0o7777, mode);
    }
}

#[test]
fn a_file_is_not_a_directory() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("f");
    fs::write(&path, b"data").unwrap();
    assert!(matches!(DataDir::open(&path, None), Err(DataDirError::NotADirectory { .. })));
    assert_eq!(fs::read(&path).unwrap(), b"data");
}

#[test]
fn a_separate_wal_directory_is_locked_too() {
    let tmp = tempfile::tempdir().unwrap();
    let wal = tmp.path().join("wal");
    let _first = DataDir::open(&tmp.path().join("a"), Some(&wal)).unwrap();
    let second = DataDir::open(&tmp.path().join("b"), Some(&wal));
    assert!(matches!(second, Err(DataDirError::Locked { .. })), "{second:?}");
}

#[test]
fn one_member_at_a_time() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("d");
    let first = DataDir::open(&path, None).unwrap();
    let before = contents(&path);
    assert!(matches!(DataDir::open(&path, None), Err(DataDirError::Locked { .. })));
    assert_eq!(contents(&path), before);
    fs::remove_file(files::marker(&path)).unwrap();
    assert!(matches!(DataDir::open(&path, None), Err(DataDirError::Locked { .. })), "without the marker");
    drop(first);
    DataDir::open(&path, None).unwrap();
}

#[test]
fn a_locked_path_follows_its_directory_and_is_shown_as_a_real_one() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().canonicalize().unwrap().join("data");
    let moved = parent.path().canonicalize().unwrap().join("moved");
    let data_dir = DataDir::open(&path, None).unwrap();
    let quota = data_dir.locked(&data_dir.quota_file()).unwrap();
    assert_eq!(Path::new(&files::shown(&quota)), data_dir.quota_file());
    fs::rename(&path, &moved).unwrap();
    fs::create_dir_all(files::member(&path)).unwrap();
    files::write_atomic(&quota, b"").unwrap();
    assert!(moved.join("member/quota").exists() && !data_dir.quota_file().exists());
}

/// Starts and stops a member, whose log then has a segment.
fn run_member(path: &Path, wal_dir: Option<&Path>) {
    let data_dir = DataDir::open(path, wal_dir).unwrap();
    fs::write(data_dir.wal_dir().join("0000000000000001.wal"), "").unwrap();
    data_dir.raise_format().unwrap();
}

fn copy(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn a_directory_finds_the_log_of_its_last_start_and_a_copy_does_not() {
    let tmp = tempfile::tempdir().unwrap();
    let [data, log, copied, moved] =
        ["data", "log", "copied", "moved"].map(|name| tmp.path().canonicalize().unwrap().join(name));
    run_member(&data, Some(&log));
    assert_eq!(find_wal_dir(&data, None).unwrap(), Some(log.clone()));

    copy(&data, &copied);
    let error = find_wal_dir(&copied, None).unwrap_err().to_string();
    assert!(error.contains(log.to_str().unwrap()) && error.contains("--wal-dir"), "{error}");
    assert!(reject_log_of_other(&copied, &log).is_err());
    copy(&log, &files::wal(&copied));
    assert_eq!(find_wal_dir(&copied, None).unwrap(), None);

    fs::rename(&data, &moved).unwrap();
    assert!(find_wal_dir(&moved, None).is_err());
    reject_log_of_other(&moved, &log).unwrap();
    run_member(&moved, Some(&log));
    assert_eq!(find_wal_dir(&moved, None).unwrap(), Some(log.clone()));
    run_member(&moved, None);
    assert_eq!(find_wal_dir(&moved, None).unwrap(), None);
    assert_eq!(old_copies(&moved, &log), [files::wal(&moved)]);
}

#[test]
fn a_copy_has_its_own_inner_log_but_not_a_linked_one() {
    let tmp = tempfile::tempdir().unwrap();
    let [inner, inner_copy, linked, linked_copy, log] =
        ["inner", "inner-copy", "linked", "linked-copy", "log"].map(|name| tmp.path().join(name));
    run_member(&inner, Some(&inner.join("log")));
    copy(&inner, &inner_copy);
    assert_eq!(find_wal_dir(&inner_copy, None).unwrap(), Some(inner_copy.join("log")));
    reject_log_of_other(&inner_copy, &inner_copy.join("log")).unwrap();

    run_member(&linked, None);
    fs::rename(files::wal(&linked), &log).unwrap();
    std::os::unix::fs::symlink(&log, files::wal(&linked)).unwrap();
    run_member(&linked, None);
    copy(&linked, &linked_copy);
    assert_eq!(find_wal_dir(&linked, None).unwrap(), None);
    assert!(find_wal_dir(&linked_copy, None).is_err());
    fs::remove_dir_all(&linked).unwrap();
    assert_eq!(find_wal_dir(&linked_copy, None).unwrap(), None);
}
