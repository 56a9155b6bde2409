//! Deletes quarantined files when their disk needs the space, because otherwise a repair could never end.
//!
//! The files may hold the last copy of the data if the peers are corrupt too. So they are deleted only after a peer has
//! completed a linearizable read, which proves that a leader with all acknowledged writes exists.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use ::peers::{Client, Request};
use tracing::warn;

use super::quarantine::Quarantine;
use crate::cluster::members_from_json;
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
        let measure = |path: PathBuf| Directory { bytes: size_of_files(&path), path };
        let directories = Quarantine::roots(storage).into_iter().map(measure).filter(|dir| dir.bytes > 0);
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
        thread::Builder::new().name("graven-reclaim".into()).spawn(run).map(drop)
    }

    /// Returns false if files must be deleted, and no peer confirms that this is safe.
    fn reclaim(&mut self) -> bool {
        self.directories.retain(|dir| dir.path.exists());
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
    fn lacks_space(&mut self, log_bytes: u64) -> bool {
        let Ok(disk) = rustix::fs::statvfs(&self.path) else { return false };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let is_short = |bytes: u64| bytes > 0 && free < bytes.saturating_add(log_bytes);
        if is_short(self.bytes) {
            // Some of the files may have been deleted since they were measured.
            self.bytes = size_of_files(&self.path);
        }
        is_short(self.bytes)
    }

    fn delete(self) {
        let (path, bytes) = (self.path.display(), self.bytes);
        match fs::remove_dir_all(&self.path) {
            Ok(()) => warn!(%path, bytes, "deleted the corrupt files because the disk is short of space"),
            Err(error) => warn!(%path, %error, "cannot delete the corrupt files"),
        }
    }
}

/// The sum of the lengths of the readable files below `dir`. Symbolic links are not followed.
fn size_of_files(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of_files(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).fold(0, u64::saturating_add)
}
