//! The last readings of the member's counters, so that `Diagnose` reports recent figures instead of totals.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::threads::lock;
use features::backup::Risk;
use features::diagnosis::{Counters, FailureCounts, ThrottledTimes};
use server_base::admin_api::gravenpb::{MemberDetails, RecentFacts, Setting};
use tokio::sync::Semaphore;

use super::throttling::ThrottleMeter;
use crate::Member;
use crate::config::flag_table::DEFAULT_PEER_URL;
use crate::config::{AuthTokens, AutoCompaction, Config, Security};
use crate::member::IDLE_INTERVAL;
use crate::metrics::render_throttling;

const INTERVAL: Duration = Duration::from_secs(1);
/// Between readings, the task sleeps in steps of this length. A step that ends late by as much again is a pause.
const STEP: Duration = Duration::from_millis(100);
/// A step that ends late by less than this does not count as a wait for a core.
const MIN_CPU_WAIT: Duration = Duration::from_millis(20);
const WINDOW: Duration = Duration::from_secs(30);
const LEADER_CHANGE_WINDOW: Duration = Duration::from_secs(300);

/// A hung file system may not report its space.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings that findings depend on.
#[derive(Clone, Default)]
pub(crate) struct HealthSettings {
    directories: Vec<PathBuf>,
    details: MemberDetails,
    pub(crate) started: Option<Instant>,
    pub(crate) advertised_peer_urls: Vec<String>,
    /// Every peer listener has TLS, and verifies the caller's certificate.
    pub(crate) peers_need_certificates: bool,
    pub(crate) has_auto_compaction: bool,
    pub(crate) backup_max_lag: Duration,
}

pub(crate) struct HealthHistory {
    settings: OnceLock<HealthSettings>,
    readings: Mutex<Readings>,
    /// The sum of all pauses.
    pub(super) paused_us: AtomicU64,
    /// The sum of the shorter delays, such as those on a busy machine.
    pub(super) cpu_wait_us: AtomicU64,
    /// Held by the thread that asks the file system, so that a hung one blocks no second thread.
    disk_query: Arc<Semaphore>,
}

impl Default for HealthHistory {
    fn default() -> HealthHistory {
        HealthHistory {
            settings: OnceLock::new(),
            readings: Mutex::default(),
            paused_us: AtomicU64::new(0),
            cpu_wait_us: AtomicU64::new(0),
            disk_query: Arc::new(Semaphore::new(1)),
        }
    }
}

impl HealthHistory {
    pub(crate) fn settings(&self) -> HealthSettings {
        self.settings.get().cloned().unwrap_or_default()
    }

    /// As of the last reading.
    pub(super) fn throttled_times(&self) -> ThrottledTimes {
        lock(&self.readings).throttled.back().map(|(_, times)| times.clone()).unwrap_or_default()
    }

    /// The free and total bytes of the member's fullest file system.
    pub(crate) async fn disk_space(&self) -> Option<(u64, u64)> {
        let directories = self.settings().directories;
        let query = async {
            let permit = Arc::clone(&self.disk_query).acquire_owned().await.ok()?;
            let fullest = move || {
                let _permit = permit;
                let disks = directories.iter().filter_map(|directory| rustix::fs::statvfs(directory).ok());
                let bytes = |blocks: u64, size| blocks.saturating_mul(size);
                disks
                    .map(|disk| (bytes(disk.f_bavail, disk.f_frsize), bytes(disk.f_blocks, disk.f_frsize)))
                    .min()
            };
            base::threads::io().call(fullest).await?
        };
        tokio::time::timeout(DISK_TIMEOUT, query).await.ok()?
    }
}

#[derive(Default)]
struct Readings {
    /// Oldest first.
    counters: VecDeque<(Instant, Counters)>,
    /// When the count of leader changes rose, and by how much. The first leader after the start is no change.
    leader_changes: VecDeque<(Instant, u64)>,
    /// The same for rises without a new term: etcd's counter also counts a leader that is lost and found again.
    leader_losses: VecDeque<(Instant, u64)>,
    /// The term at the last rise.
    leader_term: u64,
    slow_watchers_since: Option<Instant>,
    failures: VecDeque<(Instant, FailureCounts)>,
    throttled: VecDeque<(Instant, ThrottledTimes)>,
    /// When each pause ended, and its length.
    pauses: VecDeque<(Instant, Duration)>,
}

impl Readings {
    fn record(&mut self, now: Instant, counters: Counters, term: u64) {
        let before = self.counters.back().map_or(0, |(_, last)| last.leader_changes);
        if counters.leader_changes > before {
            let rise = counters.leader_changes - before.max(1);
            let new_terms = if before == 0 { 0 } else { term.saturating_sub(self.leader_term) };
            self.leader_changes.push_back((now, rise.min(new_terms)));
            // The term of the first leader is unknown, so what follows it in the same reading counts as neither.
            if before > 0 {
                self.leader_losses.push_back((now, rise.saturating_sub(new_terms)));
            }
            self.leader_term = term;
        }
        self.slow_watchers_since =
            (counters.slow_watchers > 0).then(|| self.slow_watchers_since.unwrap_or(now));
        self.counters.push_back((now, counters));
        self.expire(now);
    }

    /// Also call it before a report, because an idle member records only rarely.
    fn expire(&mut self, now: Instant) -> &Readings {
        self.leader_losses.retain(|(at, _)| now - *at <= LEADER_CHANGE_WINDOW);
        self.leader_changes.retain(|(at, _)| now - *at <= LEADER_CHANGE_WINDOW);
        self.failures.retain(|(at, _)| now - *at <= WINDOW);
        self.pauses.retain(|(at, _)| now - *at <= WINDOW);
        // The next reading is compared with the last one.
        let last = self.counters.back().map(|(at, _)| *at);
        self.counters.retain(|(at, _)| now - *at <= WINDOW || Some(*at) == last);
        self.throttled.retain(|(at, _)| now - *at <= WINDOW || Some(*at) == last);
        self
    }

    fn recent(&self, now: Instant, counters: &Counters) -> Option<RecentFacts> {
        let (start, oldest) = self.counters.front()?;
        let slow_since = self.slow_watchers_since.filter(|_| counters.slow_watchers > 0);
        // Between compactions the size rises and falls. Only what exceeds the earlier peaks is growth.
        let sizes = || self.counters.iter().map(|(_, reading)| reading.quota_used_bytes);
        let peaks = sizes().zip(sizes().skip(1)).filter(|(size, next)| next < size).map(|(size, _)| size);
        let baseline = peaks.fold(oldest.quota_used_bytes, u64::max);
        Some(RecentFacts {
            growth_bytes: counters.quota_used_bytes.cast_signed() - baseline.cast_signed(),
            leader_changes: self.leader_changes.iter().map(|(_, count)| count).sum(),
            slow_watchers_ms: slow_since.map_or(0, |since| (now - since).as_millis() as u64),
            ..counters.since(oldest, now - *start)
        })
    }
}

impl Member {
    /// Reads the counters every second, or less often while the member is idle, until it stops. Also advances the record.
    pub(crate) fn start_health_history(self: &Arc<Self>, config: &Config) {
        let peer_urls = config.cluster.peer_urls.iter();
        self.health.history.settings.get_or_init(|| HealthSettings {
            directories: config.storage.wal_dir.iter().chain([&config.storage.data_dir]).cloned().collect(),
            details: fixed_details(config),
            started: Some(self.now()),
            advertised_peer_urls: peer_urls.filter(|url| *url != DEFAULT_PEER_URL).cloned().collect(),
            peers_need_certificates: config.peer_tls.settings.callers.is_some()
                && config.cluster.listeners.iter().all(|listener| listener.security == Security::Tls),
            has_auto_compaction: config.auto_compaction != AutoCompaction::Off,
            backup_max_lag: config.backup.as_ref().map_or(Duration::ZERO, |backup| backup.options.max_lag),
        });
        let meter = ThrottleMeter::new(Path::new("/"), &self.health.history.settings().directories);
        let member = Arc::downgrade(self);
        self.metrics().on_render(move |text| {
            if let Some(member) = member.upgrade() {
                render_throttling(&member.health.history.throttled_times(), text);
            }
        });
        let member = Arc::clone(self);
        self.tasks.spawn(async move { member.read_counters_regularly(meter).await });
    }

    /// Never returns.
    async fn read_counters_regularly(&self, mut meter: ThrottleMeter) {
        loop {
            let counters = self.health_counters();
            let now = self.now();
            let (failures, throttled) = (self.failure_counts(), meter.read(now));
            let term = self.status.term();
            {
                let mut readings = lock(&self.health.history.readings);
                readings.record(now, counters, term);
                readings.failures.push_back((now, failures));
                readings.throttled.push_back((now, throttled));
            }

            let is_idle = self.handles.activity.is_idle();
            self.advance_record(is_idle);
            if is_idle {
                // Meanwhile `run/periodic_thread.rs` detects pauses.
                self.next_poll(Duration::ZERO, IDLE_INTERVAL).await;
                continue;
            }
            while self.elapsed(now) < INTERVAL {
                let before = self.now();
                self.sleep(STEP).await;
                self.record_delay(self.elapsed(before).saturating_sub(STEP));
                self.advance_record(false);
            }
        }
    }

    /// A sleep has ended `delay` too late. A pause counts as activity, so that short steps measure the next ones.
    pub(crate) fn record_delay(&self, delay: Duration) {
        let (history, micros) = (&self.health.history, delay.as_micros() as u64);
        if delay >= STEP {
            let pause = (self.now(), delay);
            lock(&history.readings).pauses.push_back(pause);
            history.paused_us.fetch_add(micros, Ordering::Relaxed);
            self.handles.activity.record();
        } else if delay >= MIN_CPU_WAIT {
            history.cpu_wait_us.fetch_add(micros, Ordering::Relaxed);
        }
    }

    /// `None` before the first reading.
    pub(crate) fn recent_facts(&self) -> Option<RecentFacts> {
        let counters = self.health_counters();
        lock(&self.health.history.readings).expire(self.now()).recent(self.now(), &counters)
    }

    /// All but the rejected connections.
    pub(crate) fn health_details(&self) -> MemberDetails {
        let failures = self.failure_counts();
        let mut readings = lock(&self.health.history.readings);
        readings.expire(self.now());
        let throttled = readings.throttled.back().zip(readings.throttled.front());
        MemberDetails {
            member_id: self.member_id(),
            throttling: throttled.map(|((_, last), (_, oldest))| last.since(oldest)).unwrap_or_default(),
            paused_ms: readings.pauses.iter().map(|(_, pause)| pause.as_millis() as u64).sum(),
            leader_losses: readings.leader_losses.iter().map(|(_, count)| count).sum(),
            failed_requests: readings
                .failures
                .front()
                .map(|(_, oldest)| failures.since(oldest))
                .unwrap_or_default(),
            ..self.health.history.settings().details
        }
    }

    fn failure_counts(&self) -> FailureCounts {
        FailureCounts::new(
            self.metrics().rejected_writes().into_iter().chain(self.metrics().front().failed_calls()),
        )
    }

    fn health_counters(&self) -> Counters {
        let syncs = self.status.wal().map(|wal| wal.sync_latency).unwrap_or_default();
        let micros = |bound: Option<Duration>| bound.map_or(u64::MAX, |bound| bound.as_micros() as u64);
        Counters {
            syncs: syncs.buckets().map(|(bound, count)| (micros(bound), count)).collect(),
            quota_used_bytes: self.handles.sizes.data_bytes(),
            revision: self.reader().view().revision().unsigned_abs(),
            leader_changes: self.status.leader_changes(),
            rejected_for_memory: self.metrics().refused_for_memory_total.get(),
            rejected_logins: self.authorizer().passwords.rejected(),
            slow_watchers: self.hub.counters().lagging.load(Ordering::Relaxed).max(0).unsigned_abs(),
        }
    }
}

/// The settings that a member reports to `gravenctl doctor`. Any user may read them, so none contains a secret or a path.
///
/// The details that do not change while the member runs.
fn fixed_details(config: &Config) -> MemberDetails {
    let directories = config.storage.wal_dir.iter().cloned().chain([config.storage.data_dir.join("member")]);
    let without_journal = directories.clone().find_map(|directory| warn_without_journal(&directory));
    let mut risks = directories.filter_map(|directory| Risk::of(&directory, &directory).ok().flatten());
    let ports = config.clients.listeners.iter().filter_map(|listener| listener.url.rsplit_once(':'));
    MemberDetails {
        settings: compared_settings(config),
        forces_new_cluster: config.cluster.force_new,
        temporary_file_system: risks.find(|risk| *risk != Risk::Data).map_or("", Risk::name).to_owned(),
        file_system_without_journal: without_journal.unwrap_or_default(),
        client_ports: ports.filter_map(|(_, port)| Some(format!(":{}", port.parse::<u16>().ok()?))).collect(),
        ..MemberDetails::default()
    }
}

/// Returns the type of the file system. The line is routine for `doctor`, which has a finding of its own for it.
fn warn_without_journal(directory: &Path) -> Option<String> {
    let kind = base::host::file_system_without_journal(Path::new("/"), directory)?;
    tracing::warn!(
        name: "routine",
        path = %base::files::shown(directory),
        file_system = kind,
        "the file system has no journal, so a power cut can lose all data; use XFS, or ext4 with a journal"
    );
    Some(kind)
}

/// Members of different releases compare these texts, so their form must not change.
fn compared_settings(config: &Config) -> Vec<Setting> {
    let Config { auth, clients, cluster, membership, .. } = config;
    let retention = match config.auto_compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(period) => format!("{}s", period.as_secs_f64()),
        AutoCompaction::Revisions(count) => format!("{count} revisions"),
    };
    let tokens = match &auth.tokens {
        AuthTokens::Jwt(options) => format!("jwt with {}", options.sign_method),
        AuthTokens::Simple => "simple".to_owned(),
        AuthTokens::None => "none".to_owned(),
    };
    let presence = |is_set| if is_set { "set" } else { "not set" }.to_owned();
    let mut settings = vec![
        ("heartbeat-interval", cluster.heartbeat.as_millis().to_string()),
        ("election-timeout", cluster.election.as_millis().to_string()),
        ("max-request-bytes", clients.max_request_bytes.to_string()),
        ("max-txn-ops", clients.max_txn_ops.to_string()),
        ("watch-progress-notify-interval", format!("{}s", clients.progress_interval.as_secs_f64())),
        ("auto-compaction-retention", retention),
        ("auto-compaction-before-quota", config.compact_before_quota.to_string()),
        ("auth-token", tokens),
        ("auth-token-ttl", auth.token_ttl.as_secs().to_string()),
        ("client-cert-auth", config.client_tls.settings.callers.is_some().to_string()),
        ("peer-client-cert-auth", config.peer_tls.settings.callers.is_some().to_string()),
        ("max-learners", membership.max_learners.to_string()),
        ("strict-reconfig-check", membership.strict_reconfig_check.to_string()),
        ("backup-url", presence(config.backup.is_some())),
    ];
    settings.extend(
        config.backup.as_ref().map(|backup| ("backup-key-file", presence(backup.key_file.is_some()))),
    );
    settings.into_iter().map(|(flag, value)| Setting { flag: flag.to_owned(), value }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_leaves_its_window_without_a_new_reading() {
        let (now, mut readings) = (Instant::now(), Readings::default());
        readings.pauses.push_back((now, STEP));
        assert_eq!([WINDOW, WINDOW + STEP].map(|age| readings.expire(now + age).pauses.len()), [1, 0]);
    }

    #[test]
    fn history_that_is_compacted_again_and_again_is_no_growth() {
        let growth = |size: fn(u64) -> u64| {
            let (start, mut readings) = (Instant::now(), Readings::default());
            let reading = |second: u64| Counters { quota_used_bytes: size(second), ..Counters::default() };
            (0..=19)
                .for_each(|second| readings.record(start + Duration::from_secs(second), reading(second), 1));
            readings.recent(start + Duration::from_secs(19), &reading(19)).unwrap().growth_bytes
        };
        assert_eq!([growth(|second| second), growth(|second| second % 10)], [19, 0]);
    }

    #[test]
    fn troubles_leave_their_windows() {
        let (start, mut readings) = (Instant::now(), Readings::default());
        let mut at = |second: u64| {
            let counters = Counters {
                leader_changes: second.min(5),
                rejected_logins: second.min(10),
                slow_watchers: u64::from(second < 50 && second != 3),
                ..Counters::default()
            };
            let now = start + Duration::from_secs(second);
            readings.record(now, counters.clone(), second);
            let recent = readings.recent(now, &counters).unwrap();
            (recent.leader_changes, recent.rejected_logins, recent.slow_watchers_ms)
        };
        let all: Vec<_> = (0..=306).map(&mut at).collect();
        assert_eq!(
            [all[1], all[10], all[40], all[306]],
            [(0, 1, 1000), (4, 10, 6000), (4, 0, 36_000), (0, 0, 0)]
        );
    }
}
