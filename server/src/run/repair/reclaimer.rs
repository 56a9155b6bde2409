//! Deletes quarantined files when their disk needs the space, because otherwise a repair could never end.
//!
//! The files may hold the last copy of the data if the peers are corrupt too. So they are deleted only after a peer has
//! completed a linearizable read, which proves that a leader with all acknowledged writes exists.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use base::threads;
use peers::{Client, Request};
use state::cluster::members_from_json;
use tracing::warn;

use super::quarantine::Quarantine;
use crate::config::Storage;
use crate::run::bootstrap::InitialPeers;

/// A new log needs this many segments, including its spares.
const LOG_SEGMENTS: u64 = 4;

/// Short enough to notice a snapshot that fills the disk, before it fails and is removed.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
const QUORUM_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// What the peers say about the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterState {
    HasQuorum,
    /// The member was removed, or the cluster was forced anew and may lack data that the files have.
    Left,
    Unknown,
}

/// The quarantined files on one disk.
struct Directory {
    path: PathBuf,
    bytes: u64,
    /// Open from the start, so that nothing is deleted in a directory that takes its path.
    parent: wal::Directory,
}

pub(super) struct Reclaimer {
    member_dir: PathBuf,
    directories: Vec<Directory>,
    log_bytes: u64,
    client: Client,
    warned: Option<Instant>,
}

impl Reclaimer {
    pub(super) fn new(storage: &Storage, client: &Client) -> Reclaimer {
        let directories = Quarantine::roots(storage).into_iter().filter_map(Directory::open);
        Reclaimer {
            member_dir: storage.data_dir.join("member"),
            directories: directories.collect(),
            log_bytes: LOG_SEGMENTS * storage.segment_bytes,
            client: client.clone(),
            warned: None,
        }
    }

    /// Blocks until each disk has space for a new copy of the quarantined files, or has none of them.
    pub(super) fn make_space(&mut self) {
        while !self.reclaim() {
            thread::sleep(QUORUM_INTERVAL);
        }
    }

    /// Starts a thread that checks the free space while quarantined files exist: the peers' state may be larger than
    /// they are, and it grows after the repair.
    pub(super) fn monitor(mut self) -> io::Result<()> {
        if self.directories.is_empty() {
            return Ok(());
        }
        let run = move || {
            while !self.directories.is_empty() {
                thread::sleep(SPACE_INTERVAL);
                self.make_space();
            }
        };
        threads::spawn(threads::Kind::Watchdog, run).map(drop)
    }

    /// Returns false if files must be deleted, and no peer confirms that this is safe.
    fn reclaim(&mut self) -> bool {
        self.directories.retain(|dir| dir.path.try_exists().unwrap_or(true));
        while let Some(at) = self.directories.iter_mut().position(|dir| dir.lacks_space(self.log_bytes)) {
            match self.cluster_state() {
                ClusterState::HasQuorum => self.directories.remove(at).delete(),
                ClusterState::Left => self.directories.clear(),
                ClusterState::Unknown => {
                    if self.warned.is_none_or(|warned| warned.elapsed() > WARNING_INTERVAL) {
                        self.warned = Some(Instant::now());
                        warn!(
                            path = %self.directories[at].path.display(),
                            "the disk is short of space; keeping the corrupt files until the other members have a quorum"
                        );
                    }
                    return false;
                }
            }
        }
        true
    }

    fn cluster_state(&self) -> ClusterState {
        let known = match super::peers::read(&self.member_dir) {
            Ok(Some(known)) => known,
            Err(error) if error.downcast_ref::<io::Error>().is_some() => return ClusterState::Unknown,
            _ => return ClusterState::Left,
        };
        let others = known.members.iter().filter(|member| member.id != known.identity.member_id);
        let mut urls = others.flat_map(|member| &member.peer_urls);
        urls.find_map(|url| self.ask(url, &known)).unwrap_or(ClusterState::Unknown)
    }

    fn ask(&self, url: &str, known: &InitialPeers) -> Option<ClusterState> {
        let get = |path| {
            let response = self.client.request_blocking(url, Request::get(path), PEER_TIMEOUT).ok()?;
            let is_valid = response.status == 200 && response.cluster_id() == Some(known.identity.cluster_id);
            is_valid.then_some(response.body)
        };
        // etcd and Graven respond to this after a linearizable read.
        get("/downgrade/enabled")?;
        let members = members_from_json(&get("/members")?)?;
        let is_member = members.iter().any(|member| member.id == known.identity.member_id);
        Some(if is_member { ClusterState::HasQuorum } else { ClusterState::Left })
    }
}

impl Directory {
    /// `None` if it has no files.
    fn open(path: PathBuf) -> Option<Directory> {
        let (parent, bytes) = (wal::Directory::open(path.parent()?).ok()?, size_of_files(&path));
        (bytes > 0).then_some(Directory { path, bytes, parent })
    }

    fn lacks_space(&mut self, log_bytes: u64) -> bool {
        let Ok(disk) = rustix::fs::statvfs(&self.path) else { return false };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let is_short = |bytes: u64| bytes > 0 && free < bytes.saturating_add(log_bytes);
        if !is_short(self.bytes) {
            return false;
        }
        // Some of the files may have been deleted since they were measured. A result of 0 may be a read error, so the
        // next call measures again.
        let bytes = size_of_files(&self.path);
        if bytes > 0 {
            self.bytes = bytes;
        }
        is_short(bytes)
    }

    fn delete(self) {
        let (path, bytes) = (self.path.display(), self.bytes);
        match self.parent.check().and_then(|()| fs::remove_dir_all(self.parent.resolve(&self.path)?)) {
            Ok(()) => warn!(%path, bytes, "deleted the corrupt files because the disk is short of space"),
            Err(error) => warn!(%path, %error, "cannot delete the corrupt files"),
        }
    }
}

/// The sum of the lengths of the readable files below `dir`. Symbolic links are not followed.
pub(in crate::run) fn size_of_files(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of_files(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use anyhow::Result;
    use api::graven::MemberRecord;
    use harness::test_support::wait_until;
    use replication::Identity;
    use state::cluster::encode_member;

    use super::*;
    use crate::run::bootstrap::Origin;
    use crate::run::repair::peers::FILE;

    fn member(id: u64, url: &str) -> MemberRecord {
        MemberRecord { id, peer_urls: vec![url.to_owned()], ..MemberRecord::default() }
    }

    /// Member 1 with quarantined files and too little space. Its peer responds to the linearizable read with
    /// `read_status`, and lists the member `listed`.
    fn short_of_space(read_status: u16, listed: u64) -> (tempfile::TempDir, Reclaimer) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let body = format!("[{}]", String::from_utf8_lossy(&encode_member(&member(listed, &url))));
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request: String = lines.take_while(|line| !line.is_empty()).collect();
                let status = if request.starts_with("GET /members ") { 200 } else { read_status };
                let headers =
                    format!("X-Etcd-Cluster-ID: 7\r\nConnection: close\r\nContent-Length: {}", body.len());
                let _ = write!(stream, "HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}");
            }
        });
        let dir = harness::test_support::memory_dir();
        let (identity, members) =
            (Identity { cluster_id: 7, member_id: 1 }, vec![member(1, &url), member(2, &url)]);
        InitialPeers { identity, origin: Origin::Recovering, members }.keep(&dir.path().join(FILE)).unwrap();
        let path = dir.path().join("damaged");
        fs::create_dir_all(path.join("5")).unwrap();
        fs::write(path.join("5/db"), "database").unwrap();
        let reclaimer = Reclaimer {
            member_dir: dir.path().to_owned(),
            directories: vec![Directory::open(path).unwrap()],
            log_bytes: u64::MAX,
            client: Client::start(::peers::DialOptions::default()).unwrap(),
            warned: None,
        };
        (dir, reclaimer)
    }

    fn assert_that_the_monitor_deletes(dir: &Path, reclaimer: Reclaimer) {
        assert!(dir.join("damaged/5/db").exists());
        reclaimer.monitor().unwrap();
        wait_until("the files are deleted", || !dir.join("damaged").exists());
        assert!(dir.join(FILE).exists());
    }

    #[test]
    fn deletes_the_files_when_the_disk_becomes_short_of_space() {
        let (dir, mut reclaimer) = short_of_space(200, 1);
        reclaimer.log_bytes = 0;
        assert!(reclaimer.reclaim());
        reclaimer.log_bytes = u64::MAX;
        assert_that_the_monitor_deletes(dir.path(), reclaimer);
    }

    #[test]
    fn keeps_the_files_of_a_directory_that_takes_the_path() {
        let parent = harness::test_support::memory_dir();
        let [member, moved] = ["member", "moved"].map(|name| parent.path().join(name));
        let create = || {
            fs::create_dir_all(member.join("damaged"))
                .and_then(|()| fs::write(member.join("damaged/db"), "db"))
        };
        create().unwrap();
        let opened = Directory::open(member.join("damaged")).unwrap();
        fs::rename(&member, &moved).and_then(|()| create()).unwrap();
        opened.delete();
        assert!(member.join("damaged/db").exists() && moved.join("damaged/db").exists());
    }

    #[test]
    fn keeps_the_files_without_a_quorum() {
        let (dir, mut reclaimer) = short_of_space(503, 1);
        assert!(!reclaimer.reclaim());
        assert!(dir.path().join("damaged/5/db").exists());
    }

    #[test]
    fn keeps_the_files_of_a_removed_member() {
        let (dir, mut reclaimer) = short_of_space(200, 2);
        wait_until("the peer responds", || reclaimer.reclaim());
        assert!(reclaimer.directories.is_empty() && dir.path().join("damaged/5/db").exists());
    }

    /// A link to itself fails every read. A link to a file can be examined, but not listed.
    #[test]
    fn retries_after_a_read_error() {
        for (name, target) in [(FILE, FILE), ("damaged", "damaged"), ("damaged", FILE)] {
            let (dir, mut reclaimer) = short_of_space(200, 1);
            let (path, saved) = (dir.path().join(name), dir.path().join("saved"));
            fs::rename(&path, &saved).unwrap();
            std::os::unix::fs::symlink(target, &path).unwrap();
            reclaimer.reclaim();
            assert!(matches!(reclaimer.directories[..], [Directory { bytes: 8, .. }]), "{name} -> {target}");
            fs::remove_file(&path).unwrap();
            fs::rename(&saved, &path).unwrap();
            assert_that_the_monitor_deletes(dir.path(), reclaimer);
        }
    }
}
