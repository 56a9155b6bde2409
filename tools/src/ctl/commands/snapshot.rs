//! The `snapshot save` command: saves a member's state to a file or a stream.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use base::text::{Progress, byte_size};
use rustix::process::Signal;
use server_base::admin_api::gravenpb::LimitExpiriesRequest;
use server_base::admin_api::gravenpb::limits_client::LimitsClient;
use server_base::grpc::NOT_SUPPORTED_FOR_LEARNER;
use server_base::output::{Content, Destination, Output};
use sha2::{Digest as _, Sha256};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::mutex::StopSignals;
use crate::cli::{Code, Command, Exit, Invocation, Mode, os_error, write_err, write_out};
use crate::ctl::client::{CallError, Client, Deadline, before};
use crate::ctl::renewal::Renewal;
use crate::ctl::session::Session;

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    examples: EXAMPLES,
    subcommands: &[&SAVE],
    ..Command::EMPTY
};

static SAVE: Command = Command {
    usage: "save <filename>",
    short: "Stores an etcd node backend snapshot to a given file",
    examples: EXAMPLES,
    ..Command::running(save)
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

/// For connecting, and again for catching up, unless `--dial-timeout` is longer. The transfer itself is limited only by an
/// explicit `--command-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a member without a leader is asked again.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// In characters.
const BAR_WIDTH: u64 = 30;

fn save(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.arguments("snapshot save expects one argument <filename>")?;
    let path = PathBuf::from(OsString::from_vec(path));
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
    let login_deadline =
        session.deadline().max(Instant::now().checked_add(session.client.settings.dial_timeout));
    session
        .run(session.client.authenticate(login_deadline))
        .map_err(|exit| Exit { code: Code::Interrupted, ..exit })?;
    let limit = invocation.flags.is_changed("command-timeout").then(|| session.deadline()).flatten();
    let destination = Destination::of(&path).map_err(|error| interrupted(&cannot_open(&path, &error)))?;
    let saved = session.run(async {
        let work = async {
            tokio::select! {
                // The signals must be caught before the file exists. A stream leaves nothing to remove.
                biased;
                name = stopped(), if !destination.is_stream() => Err(format!("stopped by {name}")),
                saved = receive(&session, &path, &destination, limit) => saved,
            }
        };
        before(limit, work).await.unwrap_or_else(|| Err(CallError::TimedOut.to_string()))
    });
    let Saved { version, doubt } = saved.map_err(|why| interrupted(&why))?;
    let mut text = format!("Snapshot saved at {}\n", path.display());
    if !version.is_empty() {
        text += &format!("Server version {version}\n");
    }
    if destination.is_stream() {
        write_err(&text)
    } else {
        write_out(text)
    }
    doubt.map_or(Ok(()), |why| {
        let member = &endpoints[0];
        let message = format!(
            "the snapshot is complete, but may be old: {member} has not caught up with a leader ({why}). Save another \
             from a voter that has a quorum. If there is none, compare the revisions with `gravenutl snapshot status`"
        );
        Err(Exit::new(Code::MayBeOld, message))
    })
}

/// Catches SIGINT and SIGTERM, so that the partial file gets removed.
async fn stopped() -> &'static str {
    let Ok(mut signals) = StopSignals::listen() else { return std::future::pending().await };
    if signals.next().await == Signal::INT { "SIGINT" } else { "SIGTERM" }
}

struct Saved {
    version: String,
    /// Why the snapshot may lack acknowledged writes.
    doubt: Option<String>,
}

async fn receive(
    session: &Session,
    path: &Path,
    destination: &Destination,
    limit: Deadline,
) -> Result<Saved, String> {
    let mut file = SnapshotFile::create(path, destination, limit)?;
    let ((mut next, mut snapshot), doubt) = open(session, limit).await?;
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
    Ok(Saved { version, doubt })
}

/// The first message, and the stream of the others.
type Opened = (Option<pb::SnapshotResponse>, Streaming<pb::SnapshotResponse>);

/// Also returns [`Saved::doubt`].
async fn open(session: &Session, limit: Deadline) -> Result<(Opened, Option<String>), String> {
    let (client, mut renewal) = (&session.client, Renewal::default());
    let is_native = session.style.mode == Mode::Native;
    // etcdctl waits forever.
    let timeout =
        if is_native { CONNECT_TIMEOUT.max(session.client.settings.dial_timeout) } else { Duration::MAX };
    loop {
        let connected = tokio::time::timeout(timeout, client.connected()).await;
        let (_, channel) = connected.map_err(|_| format!("no connection within {timeout:?}"))?;
        // Half of the remaining time is left for the transfer.
        let patience =
            limit.map_or(timeout, |limit| timeout.min(limit.saturating_duration_since(Instant::now()) / 2));
        let doubt = if is_native { catch_up(client, &channel, patience).await.err() } else { None };
        match request(session, &channel).await {
            Err(status) if renewal.may_cure(client, status.message()) => {
                renewal.log_in(client, session.deadline()).await.map_err(|failure| failure.to_string())?;
            }
            Err(status) => return Err(CallError::from(status).to_string()),
            Ok(opened) => return Ok((opened, doubt)),
        }
    }
}

/// Waits until the member at `channel` has every write that was acknowledged before this call. It outlasts an election.
async fn catch_up(client: &Client, channel: &Channel, patience: Duration) -> Result<(), String> {
    let attempts = async {
        loop {
            match read_linearizably(client, channel).await {
                Err(status)
                    if status.code() == tonic::Code::Unavailable
                        && status.message().starts_with("etcdserver: ") => {}
                read => return read.map_err(|status| CallError::from(status).to_string()),
            }
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(patience, attempts).await;
    result.unwrap_or_else(|_| Err(format!("waited for {patience:.1?}")))
}

async fn read_linearizably(client: &Client, channel: &Channel) -> Result<(), Status> {
    let range = pb::RangeRequest { key: "\0".into(), count_only: true, ..pb::RangeRequest::default() };
    match client.send(channel, KvClient::range, range).await {
        // A learner of Graven serves this linearizable call. One of etcd serves none.
        Err(status) if status.message() == NOT_SUPPORTED_FOR_LEARNER.message => {
            let request = LimitExpiriesRequest { linearizable: true };
            match client.send(channel, LimitsClient::expiries, request).await {
                Err(other) if other.code() == tonic::Code::Unimplemented => Err(status),
                read => read.map(drop),
            }
        }
        read => read.map(drop),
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

/// The output of `snapshot save`. A file keeps a temporary name until it is complete and its checksum matches.
struct SnapshotFile {
    path: PathBuf,
    /// The name that is being written.
    written: PathBuf,
    output: Output,
    hash: Sha256,
    /// The size of the database, from the first message.
    total: Option<u64>,
    received: u64,
    trailer: Vec<u8>,
}

fn cannot_open(path: &Path, error: &std::io::Error) -> String {
    format!("could not open {0} (open {0}: {1})", path.display(), os_error(error))
}

impl SnapshotFile {
    /// A stream waits for its reader until `limit`.
    fn create(path: &Path, destination: &Destination, limit: Deadline) -> Result<SnapshotFile, String> {
        let written = destination.part().unwrap_or_else(|| path.to_owned());
        let is_late = move || limit.is_some_and(|limit| Instant::now() >= limit);
        let output =
            destination.open(Content::UserData, is_late).map_err(|error| cannot_open(&written, &error))?;
        let (hash, total, received, trailer) = Default::default();
        Ok(SnapshotFile { path: path.to_owned(), written, output, hash, total, received, trailer })
    }

    fn total(&self) -> u64 {
        self.total.unwrap_or_default()
    }

    /// Appends a chunk. `remaining` is the number of database bytes after it.
    fn take(&mut self, blob: &[u8], remaining: u64) -> Result<(), String> {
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
        self.output.write_all(blob).map_err(|error| {
            format!("could not write snapshot: write {}: {}", self.written.display(), os_error(&error))
        })
    }

    /// Verifies the hash, syncs the file and renames it to its final name.
    fn complete(mut self) -> Result<(), String> {
        if self.trailer.len() != HASH_BYTES || self.received < self.total() {
            let bytes = self.received + self.trailer.len() as u64;
            return Err(format!("sha256 checksum not found [bytes: {bytes}]"));
        }
        if std::mem::take(&mut self.hash).finalize()[..] != self.trailer[..] {
            return Err("the received snapshot is corrupt: sha256 checksum mismatch".to_owned());
        }
        let (part, path) = (self.written.display(), self.path.display());
        self.output.complete().map_err(|error| match self.path.is_dir() {
            // Go checks for a directory before it calls rename.
            true => format!("could not rename {part} to {path} (rename {part} {path}: file exists)"),
            false => format!("could not save {path}: {}", os_error(&error)),
        })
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
    use std::fs;

    use super::*;

    /// Each chunk with the number of bytes that remain after it.
    type Messages<'m> = &'m [(&'m [u8], u64)];

    fn create(path: &Path) -> SnapshotFile {
        SnapshotFile::create(path, &Destination::of(path).unwrap(), None).unwrap()
    }

    fn save(path: &Path, messages: Messages<'_>) -> Result<(), String> {
        let mut file = create(path);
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
        let mut first = create(&path);
        let mut second = create(&path);
        first.take(b"data", 0).unwrap();
        first.take(&Sha256::digest(b"data"), 0).unwrap();
        assert!(first.complete().unwrap_err().contains("another command"));
        assert_eq!(fs::read(&path).unwrap(), b"last night");
        second.take(b"more", 0).unwrap();
        second.take(&Sha256::digest(b"more"), 0).unwrap();
        second.complete().unwrap();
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
