//! This member's own facts. Most are its metrics, read as `gravenctl doctor` reads those of etcd.

use std::time::{SystemTime, UNIX_EPOCH};

use admin_api::gravenpb::{AlarmFacts, LoadFacts, MemberFacts, WatcherFacts};
use diagnosis::Scrape;
use replication::Lag;
use rustix::io::Errno;
use wal::NextSegment;

use crate::alarm::AlarmName;
use crate::member::Member;

impl Member {
    pub(crate) async fn facts(&self) -> MemberFacts {
        let (disk_free_bytes, disk_bytes) = self.peering.health.disk_space().await.unwrap_or_default();
        let settings = self.peering.health.settings();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut facts = Scrape::parse(&self.metrics.render()).facts(now.as_millis() as i64);
        let progress = self.status.peers();
        for peer in &mut facts.peers {
            peer.is_active = progress.iter().any(|known| known.id == peer.id && known.is_active);
        }
        if let Some(backup) = &mut facts.backup {
            backup.max_lag_ms = settings.backup_max_lag.as_millis() as u64;
        }
        let alarms = self.alarms.get();
        let alarms = alarms.all().iter();
        MemberFacts {
            cluster_id: self.cluster_id,
            graven_version: env!("CARGO_PKG_VERSION").to_owned(),
            downgrade_version: self.members.get().downgrade.clone().unwrap_or_default(),
            uptime_ms: settings.started.map_or(0, |started| started.elapsed().as_millis() as u64),
            advertised_peer_urls: settings.advertised_peer_urls,
            leader: self.status.leader(),
            term: self.status.term(),
            is_lagging: self.status.lag().is_some(),
            alarms: alarms.map(|one| AlarmFacts { member_id: one.member_id, name: AlarmName(one.alarm).to_string() }).collect(),
            has_auto_compaction: settings.has_auto_compaction,
            quota_bytes: self.quota.enforced_bytes().unwrap_or(0),
            disk_bytes,
            disk_free_bytes,
            is_disk_full: self.is_disk_full(),
            recent: self.recent_facts(),
            loads: self.loads(),
            slow_watchers: self.slow_watchers(),
            ..facts
        }
    }

    fn is_disk_full(&self) -> bool {
        let no_space = [Errno::NOSPC, Errno::DQUOT].map(|errno| Some(errno.raw_os_error()));
        let next_segment = self.status.wal().map(|wal| wal.next_segment);
        self.status.lag() == Some(Lag::DiskFull)
            || matches!(next_segment, Some(NextSegment::Refused { errno, .. }) if no_space.contains(&errno))
    }

    fn loads(&self) -> Vec<LoadFacts> {
        Vec::new()
    }

    fn slow_watchers(&self) -> Vec<WatcherFacts> {
        Vec::new()
    }
}
