//! What a replay costs in bytes: written to the disk, stored, and sent to a follower.
//!
//! A server may keep changes in memory until its next checkpoint. So the members are stopped before their writes are
//! counted, and started again for the sizes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use api::etcdserverpb::DefragmentRequest;

use super::arguments::all_except;
use super::disks::Disks;
use super::maintenance::{call, compact, status};
use crate::client::Method;
use crate::compare::{ReplayBytes, Size};
use crate::error::{Error, Result};
use crate::load::{self, LIVE_BYTES, WRITTEN_BYTES};
use crate::measure::Stop;
use crate::process::usage_of_all;
use crate::server::{Cluster, Relay};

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
        (0..members).try_for_each(|member| cluster.wait_until_caught_up(member, stop))?;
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
        (0..members).try_for_each(|member| cluster.wait_until_caught_up(member, stop))?;

        let (target, dir) = (&cluster.first().target, cluster.first().dir());
        let size = || -> Result<Size> {
            let reported = status(target)?.db_size_in_use.max(0).cast_unsigned();
            // Graven's Status reports the size before compression.
            let page = crate::scrape::read_metrics(target).map_err(Error::io("read the metrics of", dir))?;
            let stored = base::text::metric_value(&page, "graven_db_in_use_bytes").map(|bytes| bytes as u64);
            Ok(Size { in_use: stored.unwrap_or(reported), files: file_bytes(dir) })
        };
        let with_history = size()?;
        compact(target, stop)?;
        call(target, Method::Defragment, &DefragmentRequest {}, stop)?;
        let count = |what: &str| load.counts.iter().find(|one| one.what == what).map_or(0, |one| one.count);
        Ok(ReplayBytes {
            payload: count(WRITTEN_BYTES),
            live: count(LIVE_BYTES),
            written: written.filter(|bytes| *bytes > 0),
            stop_seconds,
            with_history,
            compacted: size()?,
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
