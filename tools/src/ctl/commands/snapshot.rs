//! The `snapshot save` command: atomically saves a member's state to a file.

use std::ffi::OsString;
use std::fs;
use std::fs::{File, OpenOptions};
use std::io::{IsTerminal as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use base::text::{Progress, byte_size};
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::mutex::StopSignals;
use crate::cli::{Action, Code, Command, Exit, Group, Invocation, Mode, os_error, write_err, write_out};
use crate::ctl::client::CallError;
use crate::ctl::renewal::Renewal;
use crate::ctl::session::Session;

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    group: Some(Group::ClusterMaintenance),
    examples: EXAMPLES,
    subcommands: &[&SAVE],
    ..Command::EMPTY
};

static SAVE: Command = Command {
    usage: "save <filename>",
    short: "Stores an etcd node backend snapshot to a given file",
    examples: EXAMPLES,
    action: Action::Run(save),
    ..Command::EMPTY
};

/// As in etcdctl, the lines between the examples contain two spaces.
const EXAMPLES: &str = "  # Save snapshot to a given file
  {ctl} snapshot save /backup/etcd-snapshot.db
\x20\x20
  # Get snapshot from given address and save it to file
  {ctl} snapshot save --endpoints=127.0.0.1:3000 /backup/etcd-snapshot.db
\x20\x20
  # Get snapshot from given address with certificates
  {ctl} --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/etcd.crt --key=/etc/etcd/etcd.key snapshot save /backup/etcd-snapshot.db
\x20\x20
  # Get snapshot with certain user and password
  {ctl} --user=root --password=password123 snapshot save /backup/etcd-snapshot.db
\x20\x20
  # Get snapshot from given address with timeout
  {ctl} --endpoints=https://127.0.0.1:2379 --dial-timeout=20s snapshot save /backup/etcd-snapshot.db
\x20\x20
  # Save snapshot with desirable time format
  {ctl} snapshot save /mnt/backup/etcd/backup_$(date +%Y%m%d_%H%M%S).db";

/// Applies unless `--dial-timeout` is longer. The transfer itself is limited only by an explicit `--command-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// In characters.
const BAR_WIDTH: u64 = 30;

fn save(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("snapshot save expects one argument <filename>"));
    };
    let path = PathBuf::from(OsString::from_vec(path.clone()));
    if invocation.mode() == Mode::Native && path.is_dir() {
        return Err(Exit::bad_args(format!("{} is a directory: name a file in it", path.display())));
    }
    let session = Session::unauthenticated(&mut invocation)?;
    let interrupted = |why: &dyn std::fmt::Display| Exit::new(Code::Interrupted, why);
    let endpoints = session.client.endpoints();
    if endpoints.len() != 1 {
        return Err(interrupted(&format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let login_deadline = session.deadline().max(Instant::now().checked_add(session.dial_timeout));
    session
        .run(session.client.authenticate(login_deadline))
        .map_err(|exit| Exit { code: Code::Interrupted, ..exit })?;
    let limit = invocation.flags.is_changed("command-timeout").then(|| session.deadline()).flatten();
    let connect_timeout = match invocation.mode() {
        Mode::Native => CONNECT_TIMEOUT.max(session.dial_timeout),
        // etcdctl waits forever.
        Mode::Etcd => Duration::MAX,
    };
    let saved = session.run(async {
        let work = async {
            tokio::select! {
                saved = receive(&session, &path, connect_timeout) => saved,
                name = stopped() => Err(format!("stopped by {name}")),
            }
        };
        match limit {
            None => work.await,
            Some(limit) => tokio::time::timeout_at(limit.into(), work)
                .await
                .unwrap_or_else(|_| Err("context deadline exceeded".to_owned())),
        }
    });
    let version = saved.map_err(|why| interrupted(&why))?;
    write_out(format!("Snapshot saved at {}\n", path.display()).as_bytes());
    if !version.is_empty() {
        write_out(format!("Server version {version}\n").as_bytes());
    }
    Ok(())
}

/// Catches SIGINT and SIGTERM, so that the partial file gets removed.
async fn stopped() -> &'static str {
    let Ok(mut signals) = StopSignals::listen() else { return std::future::pending().await };
    if signals.next().await == Signal::INT { "SIGINT" } else { "SIGTERM" }
}

async fn receive(session: &Session, path: &Path, connect_timeout: Duration) -> Result<String, String> {
    let mut file = SnapshotFile::create(path)?;
    let (mut next, mut snapshot) = open(session, connect_timeout).await?;
    let mut display = Display { progress: None, drawn: None, is_terminal: std::io::stderr().is_terminal() };
    let mut version = String::new();
    while let Some(message) = next {
        file.take(&message.blob, message.remaining_bytes)?;
        display.update(file.received, file.total(), Instant::now()).iter().for_each(|text| write_err(text));
        version = message.version;
        next = snapshot.message().await.map_err(|status| CallError::from(status).to_string())?;
    }
    display.clear();
    file.complete()?;
    Ok(version)
}

/// The first message, and the stream of the others.
type Opened = (Option<pb::SnapshotResponse>, Streaming<pb::SnapshotResponse>);

async fn open(session: &Session, connect_timeout: Duration) -> Result<Opened, String> {
    let (client, mut renewal) = (&session.client, Renewal::default());
    loop {
        let connected = tokio::time::timeout(connect_timeout, client.connected()).await;
        let (_, channel) = connected.map_err(|_| format!("no connection within {connect_timeout:?}"))?;
        match request(session, &channel).await {
            Err(status) if renewal.may_cure(client, status.message()) => {
                renewal.log_in(client, session.deadline()).await.map_err(|failure| failure.to_string())?;
            }
            opened => return opened.map_err(|status| CallError::from(status).to_string()),
        }
    }
}

/// Waits for the first message, because a server may reject the token after it has sent its headers.
async fn request(session: &Session, channel: &Channel) -> Result<Opened, Status> {
    let mut messages =
        session.client.send(channel, MaintenanceClient::snapshot, pb::SnapshotRequest {}).await?;
    Ok((messages.message().await?, messages))
}

/// A bar if stderr is a terminal. Otherwise a line from time to time, if the transfer is long.
struct Display {
    /// `None` before the first message, which states the total.
    progress: Option<Progress>,
    drawn: Option<Instant>,
    is_terminal: bool,
}

impl Display {
    /// What to write to stderr now.
    fn update(&mut self, received: u64, total: u64, now: Instant) -> Option<String> {
        let progress = self.progress.get_or_insert_with(|| Progress::new(total, now));
        if !self.is_terminal {
            return progress.poll(received, now).map(|report| format!("saving: {report}\n"));
        }
        self.drawn.is_none_or(|drawn| now - drawn >= REDRAW_INTERVAL).then(|| {
            self.drawn = Some(now);
            let report = progress.report(received, now);
            let full = (report.percent() * BAR_WIDTH / 100) as usize;
            let bar = "#".repeat(full) + &"-".repeat(BAR_WIDTH as usize - full);
            let [received, total, rate] = [received, total, report.bytes_per_second].map(byte_size);
            let left = report.seconds_left.map(|_| format!(", {} left", report.time_left()));
            format!("\r[{bar}] {received} of {total}, {rate}/s{}\x1b[K", left.unwrap_or_default())
        })
    }

    fn clear(&self) {
        if self.drawn.is_some() {
            write_err("\r\x1b[K");
        }
    }
}

/// The length of the SHA-256 hash that follows the database.
const HASH_BYTES: usize = 32;

/// The output file of `snapshot save`. It keeps a temporary name until it is complete and its checksum matches.
///
/// Removes the temporary file if dropped before [`SnapshotFile::complete`].
pub(super) struct SnapshotFile {
    path: PathBuf,
    part: PathBuf,
    file: File,
    hash: Sha256,
    /// The size of the database, from the first message.
    total: Option<u64>,
    received: u64,
    trailer: Vec<u8>,
    is_complete: bool,
}

impl SnapshotFile {
    pub(super) fn create(path: &Path) -> Result<SnapshotFile, String> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        // An existing file of that name may be a symlink, or readable by others.
        let _ = fs::remove_file(&part);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
        let name = part.display();
        let file =
            file.map_err(|error| format!("could not open {name} (open {name}: {})", os_error(&error)))?;
        Ok(SnapshotFile {
            path: path.to_owned(),
            part,
            file,
            hash: Sha256::new(),
            total: None,
            received: 0,
            trailer: Vec::new(),
            is_complete: false,
        })
    }

    pub(super) fn total(&self) -> u64 {
        self.total.unwrap_or_default()
    }

    /// Appends a chunk. `remaining` is the number of database bytes after it.
    pub(super) fn take(&mut self, blob: &[u8], remaining: u64) -> Result<(), String> {
        let total = *self.total.get_or_insert((blob.len() as u64).saturating_add(remaining));
        if self.received < total {
            self.received += blob.len() as u64;
            if self.received.checked_add(remaining) != Some(total) {
                return Err(format!("the snapshot size differs from the announced {total} bytes"));
            }
            self.hash.update(blob);
        } else {
            self.trailer.extend_from_slice(blob);
            if self.trailer.len() > HASH_BYTES {
                return Err(format!("received more than the announced {total} bytes"));
            }
        }
        self.file.write_all(blob).map_err(|error| {
            format!("could not write snapshot: write {}: {}", self.part.display(), os_error(&error))
        })
    }

    /// Verifies the hash, syncs the file and renames it to its final name.
    pub(super) fn complete(mut self) -> Result<(), String> {
        if self.trailer.len() != HASH_BYTES || self.received < self.total() {
            let bytes = self.received + self.trailer.len() as u64;
            return Err(format!("sha256 checksum not found [bytes: {bytes}]"));
        }
        if std::mem::take(&mut self.hash).finalize()[..] != self.trailer[..] {
            return Err("the received snapshot is corrupt: sha256 checksum mismatch".to_owned());
        }
        self.file.sync_all().map_err(|error| format!("could not fsync snapshot: {error}"))?;
        let (part, path) = (self.part.display(), self.path.display());
        if !self.owns_part_file() {
            return Err(format!(
                "could not rename {part} to {path} (it was removed, or replaced by another save)"
            ));
        }
        fs::rename(&self.part, &self.path).map_err(|error| {
            // Go checks for a directory before it calls rename.
            let why = if self.path.is_dir() { "file exists".to_owned() } else { os_error(&error) };
            format!("could not rename {part} to {path} (rename {part} {path}: {why})")
        })?;
        self.is_complete = true;
        base::files::sync_parent(&self.path)
            .map_err(|error| format!("could not fsync the directory of {path}: {error}"))
    }

    /// False if the temporary file was removed, or replaced by a later save to the same path.
    fn owns_part_file(&self) -> bool {
        let id = |found: fs::Metadata| (found.dev(), found.ino());
        self.part.symlink_metadata().map(id).ok() == self.file.metadata().map(id).ok()
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if !self.is_complete && self.owns_part_file() {
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output for 300 MB, of which 30 MB arrive each second.
    fn shown(is_terminal: bool) -> Vec<String> {
        let (mut display, began) = (Display { progress: None, drawn: None, is_terminal }, Instant::now());
        let update =
            |second| display.update(second * 30_000_000, 300_000_000, began + Duration::from_secs(second));
        (0..=10).filter_map(update).collect()
    }

    #[test]
    fn the_bar_fills_up() {
        let shown = shown(true);
        assert_eq!(shown[0], format!("\r[{}] 0 B of 300 MB, 0 B/s\x1b[K", "-".repeat(30)));
        let bar = "#".repeat(15) + &"-".repeat(15);
        assert_eq!(shown[5], format!("\r[{bar}] 150 MB of 300 MB, 30 MB/s, 5s left\x1b[K"));
        assert!(shown[10].starts_with(&format!("\r[{}] 300 MB", "#".repeat(30))));
    }

    #[test]
    fn without_a_terminal_only_a_long_transfer_shows_lines() {
        let lines = shown(false);
        assert_eq!((lines.len(), &*lines[0]), (2, "saving: 150 MB of 300 MB (50%), 30 MB/s, 5s left\n"));
    }
}

#[cfg(test)]
mod snapshot_file_tests {
    use super::*;

    /// Each chunk with the number of bytes that remain after it.
    type Messages<'m> = &'m [(&'m [u8], u64)];

    fn save(path: &Path, messages: Messages<'_>) -> Result<(), String> {
        let mut file = SnapshotFile::create(path)?;
        messages.iter().try_for_each(|(blob, remaining)| file.take(blob, *remaining))?;
        file.complete()
    }

    #[test]
    fn s27_does_not_follow_a_symlink_at_the_temporary_path() {
        let dir = tempfile::tempdir().unwrap();
        let letter = dir.path().join("letter");
        fs::write(&letter, "dear diary").unwrap();
        std::os::unix::fs::symlink(&letter, dir.path().join("db.part")).unwrap();
        save(&dir.path().join("db"), &[(b"data", 0), (&Sha256::digest(b"data"), 0)]).unwrap();
        assert_eq!(fs::read(&letter).unwrap(), b"dear diary");
    }

    #[test]
    fn an_overlapped_save_keeps_the_old_backup_and_the_other_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, "last night").unwrap();
        let mut first = SnapshotFile::create(&path).unwrap();
        let second = SnapshotFile::create(&path).unwrap();
        first.take(b"data", 0).unwrap();
        first.take(&Sha256::digest(b"data"), 0).unwrap();
        assert!(first.complete().unwrap_err().contains("another save"));
        assert_eq!(fs::read(&path).unwrap(), b"last night");
        assert!(second.owns_part_file());
    }

    #[test]
    fn renames_only_a_complete_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.db");
        fs::write(&path, "the backup of yesterday").unwrap();
        let hash: [u8; 32] = Sha256::digest(b"database").into();
        let failures: [(Messages<'_>, &str); 6] = [
            (&[], "checksum not found [bytes: 0]"),
            (&[(b"data", 4)], "checksum not found [bytes: 4]"),
            (&[(b"data", 4), (b"base", 0)], "checksum not found [bytes: 8]"),
            (&[(b"data", 4), (b"case", 0), (&hash, 0)], "sha256 checksum mismatch"),
            (&[(b"data", 4), (b"base", 1), (&hash, 0)], "differs from the announced 8"),
            (&[(b"data", 4), (b"base", 0), (&hash, 0), (b"!", 0)], "received more than"),
        ];
        for (messages, expected) in failures {
            let error = save(&path, messages).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{expected}: no temporary file remains");
        }
        save(&path, &[(b"data", 4), (b"base", 0), (&hash, 0)]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [b"database", &hash[..]].concat());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
