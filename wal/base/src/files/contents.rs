//! What a data directory holds. A starting member, a restore, an import and a check all use this one rule.
//!
//! `member/` is the whole state, so it can be copied or moved alone. Other entries of the data directory belong to
//! other programs and never count. The exception is the marker that earlier releases wrote beside `member/`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use crate::files::{MARKER, RESTORED, UNFINISHED, WAL_LOCK};

/// The marker until it is complete.
pub(crate) const NEW_MARKER: &str = "GRAVEN.new";

/// The contents of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// No state: a new member can be created.
    Vacant,
    /// A member's state, with a marker inside or beside `member/`.
    Member {
        /// One of its files.
        found: PathBuf,
    },
    /// The `member/` of an earlier release, copied or moved without the marker beside it.
    Unmarked {
        /// One of its files.
        found: PathBuf,
    },
    /// etcd's data.
    Etcd {
        /// One of its files.
        found: PathBuf,
    },
    /// Files that no member may start on or replace.
    Unusable(Unusable),
}

/// Why no member may use a directory. The text continues a sentence whose subject is the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// A restore or an import is running, or was interrupted.
    Unfinished,
    /// There is a database or a log, but no sign that it was ever complete.
    Incomplete,
    /// The path is `member/` itself.
    MemberDirectory,
    /// A `member/` was moved into an existing one.
    Nested,
}

impl Unusable {
    /// What the user can do.
    pub fn remedy(self) -> &'static str {
        match self {
            Unusable::Unfinished => "if it is not running, repeat the restore or import",
            Unusable::Incomplete => "put the missing files back, or restore into another directory",
            Unusable::MemberDirectory => {
                "give its parent as the data directory, and name it `member` if it has another name"
            }
            Unusable::Nested => {
                "move the inner `member` in place of the outer one, or out of the data directory"
            }
        }
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unusable::Unfinished => {
                write!(f, "holds a restore or import that has not finished (member/{UNFINISHED})")
            }
            Unusable::Incomplete => write!(f, "holds a database or a log, but no member/{MARKER} file"),
            Unusable::MemberDirectory => write!(f, "holds the files of a directory `member`, such as db"),
            Unusable::Nested => write!(f, "holds a database in member/member"),
        }
    }
}

impl Contents {
    /// Examines a data directory, which need not exist. `wal_dir` is the separate log directory, if there is one.
    ///
    /// # Errors
    /// If `member/` exists and can't be listed. That includes a symbolic link to a disk that is not mounted.
    pub fn of(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<Contents> {
        let member = crate::files::member(data_dir);
        let database = crate::files::database(data_dir);
        let wal = wal_dir.map_or_else(|| crate::files::wal(data_dir), Path::to_owned);
        let found = match first_file(&member, MAX_DEPTH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !exists(&member) => None,
            // Another process may have created it meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => first_file(&member, MAX_DEPTH)?,
            found => found?,
        };

        if exists(&member.join(UNFINISHED)) {
            return Ok(Contents::Unusable(Unusable::Unfinished));
        }
        if exists(&crate::files::database(&member)) || exists(&member.join("member/snap/db")) {
            return Ok(Contents::Unusable(Unusable::Nested));
        }
        if !exists(&database)
            && let Some(found) = file_of_etcd(&member, &wal)
        {
            return Ok(Contents::Etcd { found });
        }

        let Some(found) = found else {
            if is_member_directory(data_dir) {
                return Ok(Contents::Unusable(Unusable::MemberDirectory));
            }
            return Ok(Contents::Vacant);
        };
        if !crate::files::markers(data_dir).is_empty() {
            return Ok(Contents::Member { found });
        }

        // Without a marker, only a database or a log counts as state.
        let state =
            if exists(&database) { Some(database) } else { log_files(&crate::files::wal(data_dir)).pop() };
        Ok(match state {
            None => Contents::Vacant,
            Some(found) if was_complete(&member, &wal) => Contents::Unmarked { found },
            Some(_) => Contents::Unusable(Unusable::Incomplete),
        })
    }
}

/// The files of Graven's or etcd's log in a directory, sorted. Empty if the directory can't be listed.
pub fn log_files(wal_dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(wal_dir) else { return Vec::new() };
    let mut found: Vec<_> = entries
        .filter_map(Result::ok)
        .filter(|entry| is_log_file(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect();
    found.sort();
    found
}

/// Segments, and the files that change how a member reads them.
fn is_log_file(name: &str) -> bool {
    let is_segment = match name.split_once('.') {
        Some((stem, "wal" | "new" | "spare")) => is_segment_number(stem),
        _ => false,
    };
    is_segment
        || name.starts_with("installing-")
        || matches!(name, RESTORED | "diverged" | "recovering" | "wiped")
}

/// One number in hexadecimal, or two of them with a hyphen.
fn is_segment_number(stem: &str) -> bool {
    const MIN_DIGITS: usize = 16;
    stem.len() >= MIN_DIGITS && stem.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

/// Whether a directory has the files of etcd's or Graven's `member/`.
fn is_member_directory(dir: &Path) -> bool {
    dir.join("snap/db").is_file() || (dir.join("db").is_file() && was_complete(dir, &dir.join("wal")))
}

/// etcd names a segment `SEQUENCE-INDEX.wal`.
fn file_of_etcd(member: &Path, wal: &Path) -> Option<PathBuf> {
    let is_segment = |file: &PathBuf| {
        file.extension() == Some(OsStr::new("wal"))
            && file.file_name().is_some_and(|name| name.as_encoded_bytes().contains(&b'-'))
    };
    let database = member.join("snap/db");
    if exists(&database) {
        return Some(database);
    }
    let segment_in = |dir: &Path| log_files(dir).into_iter().find(is_segment);
    segment_in(wal).or_else(|| segment_in(&member.join("wal")))
}

/// Whether a member has run on these files, or a restore has written all of them.
fn was_complete(member: &Path, wal: &Path) -> bool {
    [member.join("wal-method"), member.join("quota"), wal.join(RESTORED)].iter().any(|file| exists(file))
}

/// The levels of directories below `member/` that may be empty. A deeper or unreadable directory counts as a file.
const MAX_DEPTH: u32 = 1;

/// The first file that may be part of a state. Locks, and the entries that file systems and tools add, are not.
fn first_file(dir: &Path, depth: u32) -> io::Result<Option<PathBuf>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name());
    }
    names.sort();
    for name in names {
        if is_ignored(&name) {
            continue;
        }
        let path = dir.join(name);
        if depth == 0 {
            return Ok(Some(path));
        }
        match first_file(&path, depth - 1) {
            Ok(None) => {}
            Ok(Some(found)) => return Ok(Some(found)),
            // It is a file, or a directory that cannot be listed.
            Err(_) => return Ok(Some(path)),
        }
    }
    Ok(None)
}

fn is_ignored(name: &OsStr) -> bool {
    let is_hidden = name.as_encoded_bytes().starts_with(b".");
    is_hidden || matches!(name.to_str(), Some("lost+found" | MARKER | NEW_MARKER | WAL_LOCK))
}

/// True also for a broken symbolic link.
pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Examines a directory with these entries. Those that end with `/` are directories.
    fn examine(entries: &str, wal_dir: Option<&str>) -> String {
        let dir = tempfile::tempdir().unwrap();
        for entry in entries.split_whitespace() {
            let entry = entry.replace("SEGMENT", "0000000000000001.wal");
            let path = dir.path().join(entry.replace("ETCD", "0000000000000000-0000000000000000.wal"));
            fs::create_dir_all(if entry.ends_with('/') { &path } else { path.parent().unwrap() }).unwrap();
            if !entry.ends_with('/') {
                fs::write(path, "").unwrap();
            }
        }
        let contents = Contents::of(dir.path(), wal_dir.map(|name| dir.path().join(name)).as_deref());
        format!("{:?}", contents.unwrap()).split(' ').next().unwrap().to_owned()
    }

    #[test]
    fn only_the_member_directory_counts() {
        for (entries, expected) in [
            ("", "Vacant"),
            ("lost+found/ .snapshot/hourly/member/db .gitkeep name db wal/ fixtures/peer/cert.pem", "Vacant"),
            ("member/lost+found/ member/.keep member/wal/lost+found/ member/snap/ member/note", "Vacant"),
            ("GRAVEN", "Vacant"),
            ("member/GRAVEN member/wal/", "Vacant"),
            ("member/GRAVEN.new", "Vacant"),
            ("member/GRAVEN member/first-peers", "Member"),
            ("member/GRAVEN member/db member/snap/db note", "Member"),
            ("GRAVEN member/db", "Member"),
            ("member/db member/wal/SEGMENT member/wal-method", "Unmarked"),
            ("member/db member/wal/SEGMENT member/wal/RESTORED", "Unmarked"),
            ("member/db", "Unusable(Incomplete)"),
            ("member/wal/SEGMENT", "Unusable(Incomplete)"),
            ("GRAVEN member/GRAVEN member/UNFINISHED member/db member/wal/RESTORED", "Unusable(Unfinished)"),
            ("GRAVEN db quota wal/SEGMENT", "Unusable(MemberDirectory)"),
            ("member/member/GRAVEN member/member/db", "Unusable(Nested)"),
            ("member/GRAVEN member/db member/member/db", "Unusable(Nested)"),
            ("member/snap/db", "Etcd"),
            ("GRAVEN member/snap/db member/wal/ETCD", "Etcd"),
            ("member/GRAVEN member/wal/ETCD", "Etcd"),
        ] {
            assert_eq!(examine(entries, None), expected, "{entries}");
        }
        assert_eq!(examine("log/ETCD", Some("log")), "Etcd");
        assert_eq!(examine("member/db log/SEGMENT log/RESTORED", Some("log")), "Unmarked");
    }

    #[test]
    fn a_link_to_a_missing_disk_is_not_vacant() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("unmounted/member", dir.path().join("member")).unwrap();
        assert_eq!(Contents::of(dir.path(), None).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
