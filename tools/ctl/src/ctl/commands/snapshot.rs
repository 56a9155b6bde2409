//! `snapshot save`: a member's state as a file, whole or not at all.

use super::super::client::Failure;
use super::super::exit::{Code, Exit};
use super::super::print::{write_err, write_out};
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation, Manner};
use super::saved_file::SavedFile;
use api::etcdserverpb as pb;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::byte_size;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    group: Some(Group::ClusterMaintenance),
    examples: EXAMPLES,
    subcommands: &[&SAVE],
    action: Action::Overview,
    ..Command::EMPTY
};

static SAVE: Command = Command {
    usage: "save <filename>",
    short: "Stores an etcd node backend snapshot to a given file",
    examples: EXAMPLES,
    action: Action::Run(save),
    ..Command::EMPTY
};

/// The lines between them have two spaces, as etcdctl's.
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

/// How long it may take to reach the endpoint, unless `--dial-timeout` is longer. The snapshot itself has no limit but
/// `--command-timeout`, if that is given.
const CONNECTING: Duration = Duration::from_secs(5);
/// Between two looks of the progress bar.
const REDRAWN: Duration = Duration::from_millis(200);
/// Characters of the bar.
const BAR: u64 = 30;

fn save(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("snapshot save expects one argument <filename>"));
    };
    let path = PathBuf::from(OsString::from_vec(path.clone()));
    if invocation.manner() == Manner::Own && path.is_dir() {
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
    let by = session.deadline().max(Instant::now().checked_add(session.dial_timeout));
    session.run(session.client.authenticate(by)).map_err(|exit| Exit { code: Code::Interrupted, ..exit })?;
    let limit = invocation.flags.is_changed("command-timeout").then(|| session.deadline()).flatten();
    let connecting = match invocation.manner() {
        Manner::Own => CONNECTING.max(session.dial_timeout),
        // etcdctl waits for ever.
        Manner::Etcds => Duration::MAX,
    };
    let saved = session.run(async {
        let work = async {
            tokio::select! {
                saved = receive(&session, &path, connecting) => saved,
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

/// Ctrl-C and its like must not leave half a file behind.
async fn stopped() -> &'static str {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
    }
}

/// Returns the version of the server's storage.
async fn receive(session: &Session, path: &Path, connecting: Duration) -> Result<String, String> {
    let mut file = SavedFile::create(path)?;
    let mut snapshot = open(session, connecting).await?;
    let mut progress = Progress::begin();
    let mut version = String::new();
    while let Some(message) = snapshot.message().await.map_err(|status| Failure::from(status).to_string())? {
        file.take(&message.blob, message.remaining_bytes)?;
        progress.show(file.received(), file.total());
        version = message.version;
    }
    progress.clear();
    file.complete()?;
    Ok(version)
}

async fn open(session: &Session, connecting: Duration) -> Result<Streaming<pb::SnapshotResponse>, String> {
    let connected = tokio::time::timeout(connecting, session.client.connected()).await;
    let (_, channel) = connected.map_err(|_| format!("no connection within {connecting:?}"))?;
    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(session.client.limits().1);
    let response = client.snapshot(session.client.request(pb::SnapshotRequest {}, None)).await;
    response.map(tonic::Response::into_inner).map_err(|status| Failure::from(status).to_string())
}

/// A line of the terminal that shows how far it is; nothing where stderr is something else.
struct Progress {
    begun: Instant,
    drawn: Option<Instant>,
    is_shown: bool,
}

impl Progress {
    fn begin() -> Progress {
        Progress { begun: Instant::now(), drawn: None, is_shown: std::io::stderr().is_terminal() }
    }

    fn show(&mut self, received: u64, total: u64) {
        let now = Instant::now();
        if self.is_shown && self.drawn.is_none_or(|drawn| now - drawn >= REDRAWN) {
            self.drawn = Some(now);
            write_err(&line(received, total, now - self.begun));
        }
    }

    fn clear(&self) {
        if self.drawn.is_some() {
            write_err("\r\x1b[K");
        }
    }
}

fn line(received: u64, total: u64, took: Duration) -> String {
    let full = (received * BAR).checked_div(total).unwrap_or(BAR).min(BAR);
    let bar = "#".repeat(full as usize) + &"-".repeat((BAR - full) as usize);
    let rate = received as f64 / took.as_secs_f64().max(0.001);
    format!("\r[{bar}] {} of {}, {}/s\x1b[K", byte_size(received), byte_size(total), byte_size(rate as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_fills_up() {
        let shown = |received| line(received, 300_000_000, Duration::from_secs(2));
        assert_eq!(shown(0), format!("\r[{}] 0 B of 300 MB, 0 B/s\x1b[K", "-".repeat(30)));
        let half = format!("\r[{}{}] 150 MB of 300 MB, 75 MB/s\x1b[K", "#".repeat(15), "-".repeat(15));
        assert_eq!(shown(150_000_000), half);
        assert!(shown(300_000_000).starts_with(&format!("\r[{}] 300 MB", "#".repeat(30))));
    }
}
