//! The `snapshot save` command: atomically saves a member's state to a file.

use super::super::client::CallError;
use super::super::exit::{Code, Exit};
use super::super::print::{write_err, write_out};
use super::super::renewal::Renewal;
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation, Mode};
use super::snapshot_file::SnapshotFile;
use api::etcdserverpb as pb;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::byte_size;
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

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

async fn receive(session: &Session, path: &Path, connect_timeout: Duration) -> Result<String, String> {
    let mut file = SnapshotFile::create(path)?;
    let (mut next, mut snapshot) = open(session, connect_timeout).await?;
    let mut progress = Progress::begin();
    let mut version = String::new();
    while let Some(message) = next {
        file.take(&message.blob, message.remaining_bytes)?;
        progress.show(file.received(), file.total());
        version = message.version;
        next = snapshot.message().await.map_err(|status| CallError::from(status).to_string())?;
    }
    progress.clear();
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
        match request(session, channel).await {
            Err(status) if renewal.may_cure(client, status.message()) => {
                renewal.log_in(client, session.deadline()).await.map_err(|failure| failure.to_string())?;
            }
            opened => return opened.map_err(|status| CallError::from(status).to_string()),
        }
    }
}

/// Waits for the first message, because a server may reject the token after it has sent its headers.
async fn request(session: &Session, channel: Channel) -> Result<Opened, Status> {
    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(session.client.limits().1);
    let mut messages =
        client.snapshot(session.client.request(pb::SnapshotRequest {}, None)).await?.into_inner();
    Ok((messages.message().await?, messages))
}

/// A progress bar, shown only if stderr is a terminal.
struct Progress {
    started: Instant,
    drawn: Option<Instant>,
    is_shown: bool,
}

impl Progress {
    fn begin() -> Progress {
        Progress { started: Instant::now(), drawn: None, is_shown: std::io::stderr().is_terminal() }
    }

    fn show(&mut self, received: u64, total: u64) {
        let now = Instant::now();
        if self.is_shown && self.drawn.is_none_or(|drawn| now - drawn >= REDRAW_INTERVAL) {
            self.drawn = Some(now);
            write_err(&line(received, total, now - self.started));
        }
    }

    fn clear(&self) {
        if self.drawn.is_some() {
            write_err("\r\x1b[K");
        }
    }
}

fn line(received: u64, total: u64, took: Duration) -> String {
    let full = (received * BAR_WIDTH).checked_div(total).unwrap_or(BAR_WIDTH).min(BAR_WIDTH);
    let bar = "#".repeat(full as usize) + &"-".repeat((BAR_WIDTH - full) as usize);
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
