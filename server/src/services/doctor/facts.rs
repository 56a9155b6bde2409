//! This member's own facts. Most are its metrics, read as `gravenctl doctor` reads those of etcd.

use std::sync::atomic::Ordering;

use admin_api::gravenpb::clients_request::Order;
use admin_api::gravenpb::{
    AlarmFacts, ClientName, ClientsRequest, LoadFacts, MemberFacts, TrafficRequest, WatcherFacts,
};
use diagnosis::{Scrape, summarize_loads};
use replication::Lag;
use rustix::io::Errno;
use state::alarm::AlarmName;
use usage::Scope;
use wal::NextSegment;

use super::field_manager::with_field_manager;
use crate::Member;
use crate::services::usage::clients;

/// A row has 2 % of the load or more, so these are all.
const TRAFFIC_ROWS: u32 = 64;
const SLOW_CLIENTS: u32 = 5;

pub(super) async fn own_facts(member: &Member) -> MemberFacts {
    let (disk_free_bytes, disk_bytes) = member.health.disk_space().await.unwrap_or_default();
    let settings = member.health.settings();
    let now = member.environment.unix_time();
    let mut facts = Scrape::parse(&member.metrics.render()).facts(now.as_millis() as i64);
    let progress = member.status.peers();
    for peer in &mut facts.peers {
        peer.is_active = progress.iter().any(|known| known.id == peer.id && known.is_active);
    }
    if let Some(backup) = &mut facts.backup {
        backup.max_lag_ms = settings.backup_max_lag.as_millis() as u64;
    }
    let mut backup_risks = std::mem::take(&mut facts.alarms);
    backup_risks.retain(|alarm| alarm.name.starts_with("BACKUP_ON_"));
    let alarms = member.alarms.get();
    let alarms = alarms.all().iter();
    MemberFacts {
        cluster_id: member.cluster_id,
        graven_version: env!("CARGO_PKG_VERSION").to_owned(),
        downgrade_version: member.members.get().downgrade.clone().unwrap_or_default(),
        uptime_ms: settings.started.map_or(0, |started| member.elapsed(started).as_millis() as u64),
        advertised_peer_urls: settings.advertised_peer_urls,
        leader: member.status.leader(),
        term: member.status.term(),
        is_lagging: member.status.lag().is_some(),
        alarms: alarms
            .map(|one| AlarmFacts { member_id: one.member_id, name: AlarmName(one.alarm).to_string() })
            .chain(backup_risks)
            .collect(),
        has_auto_compaction: settings.has_auto_compaction,
        quota_bytes: member.quota.enforced_bytes().unwrap_or(0),
        disk_bytes,
        disk_free_bytes,
        is_disk_full: is_disk_full(member),
        recent: member.recent_facts(),
        loads: loads(member),
        slow_watchers: slow_watchers(member),
        ..facts
    }
}

fn is_disk_full(member: &Member) -> bool {
    let no_space = [Errno::NOSPC, Errno::DQUOT].map(|errno| Some(errno.raw_os_error()));
    let next_segment = member.status.wal().map(|wal| wal.next_segment);
    member.status.lag() == Some(Lag::DiskFull)
        || matches!(next_segment, Some(NextSegment::Refused { errno, .. }) if no_space.contains(&errno))
}

fn loads(member: &Member) -> Vec<LoadFacts> {
    let request = TrafficRequest { limit: TRAFFIC_ROWS, ..TrafficRequest::default() };
    let traffic = member.metrics.accounts.traffic(&request, &Scope::ROOT);
    let rate = |sum: u64| sum.saturating_mul(1000).div_ceil(traffic.duration_ms.max(1000));
    let loads = traffic.rows.iter().map(|row| {
        let sums = row.sums.unwrap_or_default();
        LoadFacts {
            prefix: row.prefix.clone(),
            client: client_name(row.top_client.as_ref()),
            reads: rate(sums.reads),
            read_bytes: rate(sums.read_bytes),
            writes: rate(sums.writes),
            write_bytes: rate(sums.write_bytes),
        }
    });
    with_field_manager(summarize_loads(&loads.collect::<Vec<_>>()), &member.reader.view())
}

fn slow_watchers(member: &Member) -> Vec<WatcherFacts> {
    if member.hub.counters().lagging.load(Ordering::Relaxed) == 0 {
        return Vec::new();
    }
    let request = ClientsRequest { order: Order::Lag.into(), limit: SLOW_CLIENTS, by_connection: false };
    let clients = clients(member, &request).clients.into_iter().filter(|client| client.slow_watchers > 0);
    let slow = clients.map(|client| WatcherFacts {
        client: client_name(client.name.as_ref()),
        watchers: client.slow_watchers,
        lag_revisions: client.watch_lag_revisions,
    });
    slow.collect()
}

fn client_name(name: Option<&ClientName>) -> String {
    match name {
        Some(ClientName { address, user }) if !user.is_empty() => format!("{user} at {address}"),
        name => name.map(|name| name.address.clone()).unwrap_or_default(),
    }
}
