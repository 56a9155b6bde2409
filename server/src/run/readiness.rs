//! Waits until a started member can serve clients. Without a quorum it waits forever, as etcd does. Meanwhile peers,
//! metrics and probes are served, clients wait in the listen backlog, and a signal exits immediately. Only a learner that
//! receives a snapshot, which may take hours, accepts clients earlier, and tells them its status. So does a member that
//! its witness does not elect. A replica that has run before waits only briefly.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base::mutants::fault;
use engine::KeyRange;
use replication::{Identity, ReadGate};
use tracing::warn;

use super::peer_links::PeerLinks;
use super::start_log;
use crate::Member;
use crate::config::Config;
use crate::config::flag_table::DEFAULT_PEER_URL;
use crate::member::StartPhase;
use crate::tasks::{check_initial_hashes, check_version, has_clock_of_library};

/// How long a single-member cluster may take, after reading its log, to apply the rest and elect itself.
const SINGLE_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// A learner whose snapshot arrives sooner lets its clients wait, so that they see no error.
const EARLY_CLIENTS_DELAY: Duration = Duration::from_secs(2);

/// How long the start waits for the next entry that converts the library's lease deadlines. With a full disk the member
/// cannot write that entry, and must serve clients so that they can delete data.
const DEADLINES_TIMEOUT: Duration = Duration::from_secs(10);
/// An expired lease waits longer than this only behind many others.
const BACKLOG_AGE: Duration = Duration::from_secs(1);

/// The polling interval is a tenth of the time waited so far, within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the driver has applied the committed entries, so that peers are not served an outdated membership.
pub(super) fn finish_replay(member: &Member) {
    let (started, committed) = (Instant::now(), member.status.commit());
    while member.status.applied() < committed && started.elapsed() < SINGLE_MEMBER_TIMEOUT {
        std::thread::sleep(MIN_POLL_INTERVAL);
    }
}

/// Waits until the member's attributes are published, it has applied all earlier entries, and the library's lease
/// deadlines are converted.
pub(super) fn wait(
    config: &Config,
    member: &Arc<Member>,
    links: &mut PeerLinks,
    first_peers: &Path,
    accept_clients: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mut accept_clients = Some(accept_clients);
    let is_restarted_replica = can_serve_alone(member);
    let committed = member.status.commit();
    let check_is_due = config.cluster.initial_corrupt_check && !check_hashes_before_raft(config, member)?;
    let (started, timeout) = (Instant::now(), config.cluster.request_timeout());
    let (mut warned, mut has_compared_urls) = (started, false);
    let mut timer = WaitTimer::new(member);
    loop {
        links.check()?;
        // A member that has moved may never get ready, so this does not wait until then.
        has_compared_urls = has_compared_urls || compare_peer_urls(config, member);
        let not_ready_reason = match links.confirm(first_peers)? {
            true => not_ready_reason(member, &config.name, &config.clients.advertise_urls, timeout),
            false => Some("no answer from a majority of the initial cluster"),
        };
        let Some(not_ready_reason) = not_ready_reason else { break };
        // The committed entries have every change of permissions that the member enforced before its restart.
        let may_serve_early =
            started.elapsed() >= EARLY_CLIENTS_DELAY && member.status.applied() >= committed;
        if is_restarted_replica && may_serve_early && can_serve_alone(member) {
            warn!(error = not_ready_reason, "this replica serves its own data until it has caught up");
            break;
        }
        ensure!(
            !is_single_member(member) || timer.elapsed(member) < SINGLE_MEMBER_TIMEOUT,
            "{not_ready_reason} after {SINGLE_MEMBER_TIMEOUT:?}"
        );
        if let Some(accept) =
            accept_clients.take_if(|_| receives_long_snapshot(member) && links.is_learner(member))
        {
            member.health.availability.set_start_phase(StartPhase::ReceivesSnapshot);
            accept()?;
        }
        if let Some(accept) = accept_clients.take_if(|_| may_serve_early && waits_for_peer(member)) {
            member.health.availability.set_start_phase(waiting_phase(config, member));
            accept()?;
        }
        if warned.elapsed() > timeout {
            warn!(
                name: "starting",
                error = not_ready_reason,
                "failed to publish local member to cluster through raft"
            );
            warned = Instant::now();
        }
        std::thread::sleep((started.elapsed() / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
    if !has_compared_urls {
        compare_peer_urls(config, member);
    }
    wait_for_deadlines_of_library(member, links)?;
    check_version(member)?;
    if check_is_due {
        check_initial_hashes(member, timeout)?;
    }
    start_log::published(config, Identity { cluster_id: member.cluster_id(), member_id: member.member_id() });
    Ok(())
}

/// Waits until the library's lease deadlines are converted, and those that have passed are revoked. Before that,
/// clients would see each lease's full TTL, and expired keys.
fn wait_for_deadlines_of_library(member: &Member, links: &PeerLinks) -> Result<()> {
    let mut timer = WaitTimer::new(member);
    let lessor = &member.handles.lessor;
    let has_expired =
        || lessor.time_to_next_expiry() == Some(Duration::ZERO) || lessor.revocations_in_flight() > 0;
    while has_clock_of_library(member) || has_expired() {
        links.check()?;
        if timer.elapsed(member) >= DEADLINES_TIMEOUT {
            warn!("the library's lease deadlines are not all applied yet, so leases may live longer");
            break;
        }
        std::thread::sleep(MIN_POLL_INTERVAL);
    }
    Ok(())
}

/// The time of a wait. It begins again while the member makes progress with the library's deadlines, of any number.
struct WaitTimer {
    since: Instant,
    applied: u64,
}

impl WaitTimer {
    fn new(member: &Member) -> WaitTimer {
        WaitTimer { since: Instant::now(), applied: member.status.applied() }
    }

    fn elapsed(&mut self, member: &Member) -> Duration {
        let has_applied = member.status.applied() > self.applied;
        if has_applied && (has_clock_of_library(member) || member.handles.lessor.has_backlog(BACKLOG_AGE)) {
            *self = WaitTimer::new(member);
        }
        self.since.elapsed()
    }
}

/// A member publishes its name only once it has caught up, so this state is one that it could serve before.
pub(crate) fn can_serve_alone(member: &Member) -> bool {
    fault!(ReplicaFault::WaitsForLeader, return member.status.leader() != 0);
    let is_published =
        member.members().get().member(member.member_id()).is_some_and(|own| !own.name.is_empty());
    member.is_replica() && is_published && !member.status.is_recovering()
}

fn receives_long_snapshot(member: &Member) -> bool {
    member
        .metrics()
        .transfers
        .receiving_since(member.member_id())
        .is_some_and(|began| began.elapsed() >= EARLY_CLIENTS_DELAY)
}

fn waits_for_peer(member: &Member) -> bool {
    member.status.leader() == 0
        && member.witness_view().is_some_and(|view| view.waits_for != 0 || !view.problem_text.is_empty())
}

/// Declared users need a leader, so the member cannot create them while it waits.
fn waiting_phase(config: &Config, member: &Member) -> StartPhase {
    let declares_users = config.users_file.is_some() || config.root_password.is_some();
    if declares_users && !member.authorizer().is_enabled() {
        StartPhase::WaitsToEnableAuth
    } else {
        StartPhase::WaitsForPeer
    }
}

/// Warns if the cluster lists other peer URLs than the member advertises. It keeps them, because they may come from
/// `member update`. Returns false if the member is not listed yet.
fn compare_peer_urls(config: &Config, member: &Member) -> bool {
    let membership = member.members().get();
    let Some(known) = membership.member(member.member_id()) else { return false };
    let (mut listed, advertised) = (known.peer_urls.clone(), config.cluster.peer_urls.join(","));
    listed.sort();
    // The flag may be left out after the first start.
    if listed != config.cluster.peer_urls && advertised != DEFAULT_PEER_URL {
        warn!(
            listed_peer_urls = listed.join(","),
            initial_advertise_peer_urls = advertised,
            "the cluster lists other peer URLs for this member than it advertises, and peers dial the listed ones; to \
             change them: gravenctl member update {:x} --peer-urls {advertised}",
            member.member_id()
        );
    }
    true
}

/// Compares hashes before raft sends, so that a diverged member neither votes nor leads. Returns false if no hash was
/// comparable: peers may be down, or may have compacted. The timeout is short, because the quorum may need this member.
fn check_hashes_before_raft(config: &Config, member: &Arc<Member>) -> Result<bool> {
    // Without a live key, the hash differs from a peer's cached hash of a compaction at this revision.
    let has_keys = {
        let view = member.reader().view();
        view.count(&KeyRange::all(), view.revision())? > 0
    };
    Ok(has_keys && !is_single_member(member) && check_initial_hashes(member, 2 * config.cluster.election)?)
}

/// Blocks for up to `timeout`, unless the member is alone.
pub(crate) fn not_ready_reason(
    member: &Member,
    name: &str,
    client_urls: &[String],
    timeout: Duration,
) -> Option<&'static str> {
    // Read first, because these entries may change the membership. With a full disk, no read index is available.
    let has_applied_log =
        member.status.has_applied_initial_log() || matches!(member.reads.read_index(), ReadGate::Now);
    let membership = member.members().get();
    let is_published = membership.member(member.member_id()).is_some_and(|known| {
        // A single member with a full disk cannot publish new URLs, and needs a client to delete data.
        let has_urls =
            known.client_urls == client_urls || is_single_member(member) && !known.client_urls.is_empty();
        known.name == name && has_urls
    });
    if member.status.leader() == 0 {
        Some("no leader")
    } else if !is_published {
        Some("no entry with this member's name and client URLs")
    } else if membership.cluster_version.is_none() {
        Some("no cluster version")
    } else if is_single_member(member) {
        (!has_applied_log).then_some("the end of the log is not applied (is its disk full?)")
    } else {
        (!has_caught_up(member, timeout)).then_some("not caught up with the leader")
    }
}

/// Whether the member is a quorum by itself.
fn is_single_member(member: &Member) -> bool {
    matches!(member.members().get().members.as_slice(), [only] if only.id == member.member_id())
        && member.members().witness().is_none()
}

fn has_caught_up(member: &Member, timeout: Duration) -> bool {
    let ReadGate::Wait(waiter) = member.reads.read_index() else { return true };
    let (sender, outcome) = mpsc::channel();
    waiter.then(move |read| _ = sender.send(read.is_ok()));
    outcome.recv_timeout(timeout) == Ok(true)
}
