//! What a replay costs in bytes: written to the disk, stored, and sent to a follower.
//!
//! A server may keep changes in memory until its next checkpoint. So the members are stopped before their writes are
//! counted, and started again for the sizes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, StatusRequest,
    StatusResponse,
};
use serde::{Deserialize, Serialize};

use super::disks::Disks;
use super::document::Document;
use super::failover::wait_until_caught_up;
use super::placement::all_except;
use crate::client::Method;
use crate::error::{Error, Result};
use crate::load::{self, LIVE_BYTES, WRITTEN_BYTES};
use crate::measure::{Stop, Table, median, units};
use crate::preset::slow_call;
use crate::process::usage_of_all;
use crate::server::{Cluster, Relay};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ReplayBytes {
    /// The keys and values of all writes.
    pub(super) payload: u64,
    /// The keys and values that exist at the end.
    pub(super) live: u64,
    /// By the average member, until it has stopped. `None` if the kernel does not count them.
    pub(super) written: Option<u64>,
    /// How long the slowest member took to stop, which includes its last checkpoint.
    pub(super) stop_seconds: f64,
    pub(super) with_history: Size,
    /// After compaction and defragmentation.
    pub(super) compacted: Size,
    /// By the leader to the average follower. `None` without `--round-trip`.
    pub(super) sent: Option<u64>,
}

/// The size of the first member's database.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Size {
    /// The pages in use, by the member's status.
    pub(super) in_use: u64,
    /// The blocks of all files but the WAL's, by the file system. They include free pages.
    pub(super) files: u64,
}

/// The counters before a replay.
pub(super) struct Meter<'a> {
    disks: &'a Disks,
    relays: &'a [Relay],
    leader: usize,
    written: Option<u64>,
    sent: u64,
}

impl<'a> Meter<'a> {
    pub(super) fn start(
        cluster: &Cluster,
        leader: usize,
        disks: &'a Disks,
        relays: &'a [Relay],
    ) -> Meter<'a> {
        let written = disks.written_bytes().or_else(|| usage_of_all(&cluster.processes()).written_bytes);
        Meter { disks, relays, leader, written, sent: sent_by(leader, relays) }
    }

    /// Restarts the members, and compacts their history.
    pub(super) fn finish(
        self,
        cluster: &mut Cluster,
        load: &load::Results,
        stop: &Stop,
    ) -> Result<ReplayBytes> {
        let members = cluster.members.len();
        // A follower that lags has yet to receive and write the last changes.
        (0..members).try_for_each(|member| wait_until_caught_up(cluster, member, stop))?;
        let sent = (sent_by(self.leader, self.relays) - self.sent).checked_div(members as u64 - 1);
        let (mut by_processes, mut stop_seconds) = (Some(0), 0.0_f64);
        // The leader is last, so that it does not wait for a transfer of its leadership.
        for member in all_except(self.leader, members).into_iter().chain([self.leader]) {
            let begun = Instant::now();
            let own = cluster.members[member].shut_down(stop)?;
            by_processes = by_processes.zip(own).map(|(sum, own)| sum + own);
            stop_seconds = stop_seconds.max(begun.elapsed().as_secs_f64());
        }
        let written = self.disks.written_bytes().or(by_processes).zip(self.written);
        let written = written.map(|(after, before)| after.saturating_sub(before) / members as u64);
        cluster.members.iter_mut().try_for_each(|member| member.restart())?;
        (0..members).try_for_each(|member| wait_until_caught_up(cluster, member, stop))?;

        let (target, dir) = (&cluster.first().target, cluster.first().dir());
        let size = || -> Result<(Size, i64)> {
            let status: StatusResponse =
                slow_call(target, None, 0, Method::Status, &StatusRequest {}, "read the status")?;
            // Graven's Status reports the size before compression.
            let page = crate::scrape::read_metrics(target).map_err(Error::io("read the metrics of", dir))?;
            let stored = base::text::metric_value(&page, "graven_db_in_use_bytes").map(|bytes| bytes as u64);
            let size = Size {
                in_use: stored.unwrap_or(status.db_size_in_use.max(0).cast_unsigned()),
                files: file_bytes(dir),
            };
            Ok((size, status.header.unwrap_or_default().revision))
        };
        let (with_history, revision) = size()?;
        let request = CompactionRequest { revision, physical: true };
        let _: CompactionResponse = slow_call(target, None, 0, Method::Compact, &request, "compact")?;
        let _: DefragmentResponse =
            slow_call(target, None, 0, Method::Defragment, &DefragmentRequest {}, "defragment")?;
        let count = |what: &str| load.counts.iter().find(|one| one.what == what).map_or(0, |one| one.count);
        Ok(ReplayBytes {
            payload: count(WRITTEN_BYTES),
            live: count(LIVE_BYTES),
            written: written.filter(|bytes| *bytes > 0),
            stop_seconds,
            with_history,
            compacted: size()?.0,
            sent: sent.filter(|_| !self.relays.is_empty()),
        })
    }
}

/// The leader's responses on the followers' streams, and the requests to followers. The latter include the few bytes
/// with which followers call each other.
fn sent_by(leader: usize, relays: &[Relay]) -> u64 {
    let bytes = |(member, relay): (usize, &Relay)| {
        if member == leader { relay.sent_bytes() } else { relay.received_bytes() }
    };
    relays.iter().enumerate().map(bytes).sum()
}

fn file_bytes(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_file() => metadata.blocks() * 512,
        Ok(metadata) if metadata.is_dir() && !entry.file_name().to_string_lossy().contains("wal") => {
            file_bytes(&entry.path())
        }
        _ => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

/// The medians of each server. `None` without a replay.
pub(super) fn table(document: &Document) -> Option<Table> {
    let right = [
        "keys and values",
        "live",
        "written per byte",
        "stop",
        "stored per byte",
        "its files",
        "compacted per live byte",
        "its files",
        "sent to a follower per byte",
    ];
    let mut table = Table::labeled(1, ["server"].into_iter().chain(right));
    for server in &document.servers {
        let all: Vec<&ReplayBytes> =
            document.turns_of(server).filter_map(|turn| turn.bytes.as_ref()).collect();
        if all.is_empty() {
            continue;
        }
        let cell = |of: &dyn Fn(&ReplayBytes) -> Option<f64>, text: fn(f64) -> String| {
            median(&all.iter().filter_map(|one| of(one)).collect::<Vec<_>>()).map_or_else(String::new, text)
        };
        let size = |of: fn(&ReplayBytes) -> u64| {
            cell(&|one| Some(of(one) as f64), |bytes| units::bytes(bytes as u64))
        };
        let ratio = |of: fn(&ReplayBytes) -> (Option<u64>, u64)| {
            let divide =
                |(bytes, per): (Option<u64>, u64)| Some(bytes.filter(|_| per > 0)? as f64 / per as f64);
            cell(&|one| divide(of(one)), |ratio| format!("{ratio:.3}"))
        };
        table.row([
            server.name.clone(),
            size(|one| one.payload),
            size(|one| one.live),
            ratio(|one| (one.written, one.payload)),
            cell(&|one| Some(one.stop_seconds), units::seconds),
            ratio(|one| (Some(one.with_history.in_use), one.payload)),
            size(|one| one.with_history.files),
            ratio(|one| (Some(one.compacted.in_use), one.live)),
            size(|one| one.compacted.files),
            ratio(|one| (one.sent, one.payload)),
        ]);
    }
    (!table.is_empty()).then_some(table)
}
