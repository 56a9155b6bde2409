//! The quorum, members that are down, and the connections between members.
//!
//! A member receives a peer's messages on a connection that it dials itself. So a member with a wrong peer URL still
//! hears the leader, and posts its responses: it is active, although no peer is connected to it.

use server_base::admin_api::gravenpb::finding::Severity::{Critical, Note, Warning};
use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{MemberDetails, MemberFacts, MemberReport, PeerFacts};

use super::witness::without_leader_or_witness;
use crate::diagnosis::WitnessState;
use crate::diagnosis::cluster::{Cluster, Endpoint, Findings, Problem, recent};
use crate::diagnosis::peer_probe::is_replaced;
use crate::diagnosis::words::{display_name, millis, names};

/// A rolling restart of three members causes up to three.
const MANY_LEADER_CHANGES: u64 = 4;
/// A member that has just started may not be connected yet.
const MIN_UPTIME_MS: u64 = 5000;
/// Pauses are a finding from this sum on, if they take this share of the time.
const MIN_PAUSED_MS: u64 = 2000;
const PAUSED_PERCENT: u64 = 20;
/// A learner that has run this long, and has caught up, was probably meant to be promoted.
const LEARNER_UPTIME_MS: u64 = 10 * 60 * 1000;
const CLOSING_REASONS: &str =
    "connections may have used up the member's limit of open files, or a proxy has no backend";

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    endpoints(cluster, findings);
    if cluster.examined().next().is_none() {
        return;
    }
    quorum(cluster, findings);
    findings.for_each(cluster, |facts| paused(facts, cluster.details(facts.member_id)?));
    let mut misaddressed = Vec::new();
    for member in cluster.members() {
        if let Some(problem) = wrong_peer_url(cluster, member) {
            misaddressed.push(member.id);
            findings.add(&[member], problem);
        } else if let Some(problem) = without_facts(cluster, member) {
            findings.add(&[member], problem);
        }
    }
    partition(cluster, &misaddressed, findings);
    findings.for_each(cluster, lagging);
    leader_changes(cluster, findings);
    findings.for_each(cluster, |facts| leader_losses(cluster.details(facts.member_id)?));
    learners(cluster, findings);
}

fn peer(facts: &MemberFacts, id: u64) -> Option<&PeerFacts> {
    facts.peers.iter().find(|peer| peer.id == id)
}

/// Whether the member responds, to the caller or to the cluster. Connections to a frozen process stay open for some
/// seconds, so they count only if the leader has not reported.
fn is_running(cluster: &Cluster, member: &MemberReport) -> bool {
    let is_heard = || match cluster.examined().find(|(other, _)| other.is_leader) {
        Some((_, leader)) => peer(leader, member.id).is_some_and(|peer| peer.is_active),
        None => {
            cluster.examined().any(|(_, facts)| peer(facts, member.id).is_some_and(|peer| peer.is_connected))
        }
    };
    member.facts.is_some() || member.error.is_empty() || cluster.timeline(member.id).is_some() || is_heard()
}

/// The voters that run, and those that do not.
fn voters(cluster: &Cluster) -> (Vec<&MemberReport>, Vec<&MemberReport>) {
    let voters = cluster.members().iter().filter(|member| !member.is_learner);
    voters.partition(|member| is_running(cluster, member))
}

fn endpoints(cluster: &Cluster, findings: &mut Findings) {
    let is_unreachable = |one: &&Endpoint| matches!(one, Endpoint::Unreachable { .. } | Endpoint::Closing(_));
    let down = cluster.members().iter().filter(|member| !is_running(cluster, member)).count();
    // Endpoints and client URLs may be spelled differently, so only their numbers are compared.
    let are_explained = cluster.endpoints.iter().filter(is_unreachable).count() <= down;
    let severity = if cluster.examined().next().is_none() { Critical } else { Warning };
    let mut is_restricted = false;
    for endpoint in &cluster.endpoints {
        let problem = match endpoint {
            Endpoint::Unreachable { .. } | Endpoint::Closing(_) if are_explained => continue,
            Endpoint::ReceivesSnapshot(address) => Problem::new(
                if severity == Critical { Critical } else { Note },
                "snapshot-transfer",
                format!(
                    "the endpoint {address} is a learner that receives a snapshot, and serves only its status"
                ),
                "Wait for the transfer. Run `gravenctl doctor` at another member to see its progress.",
            ),
            Endpoint::Closing(address) => Problem::new(
                severity,
                "endpoint-unreachable",
                format!("the endpoint {address} closes new connections at once: {CLOSING_REASONS}"),
                "If the member's log names that limit, find who leaks connections (`ss -tn`), or raise LimitNOFILE.",
            ),
            Endpoint::Unreachable { address, error } => Problem::new(
                severity,
                "endpoint-unreachable",
                format!("the endpoint {address} does not respond ({error})"),
                "Check the address, the TLS flags, that the member runs, and the end of its log; for a slow member, \
                 raise --command-timeout. A member that starts without a quorum serves no clients until it has one.",
            ),
            Endpoint::Foreign { address, cluster_id } => Problem::new(
                Critical,
                "two-clusters",
                format!("the endpoint {address} belongs to another cluster ({cluster_id:x})"),
                "Take it out of the clients' endpoints. If it was meant to join, save its data, and add it again with \
                 an empty data directory and --initial-cluster-state existing.",
            ),
            Endpoint::WithoutMetrics { address, error } => Problem::new(
                Note,
                "no-metrics",
                format!("the disk, peers and load of {address} were not examined: /metrics failed ({error})"),
                "A member with --listen-client-http-urls does not serve its metrics on the gRPC port.",
            ),
            Endpoint::Restricted { .. } if std::mem::replace(&mut is_restricted, true) => continue,
            Endpoint::Restricted { error } => Problem::new(
                Note,
                "metrics-only",
                format!("only metrics were examined, because the caller is not authenticated ({error})"),
                "Pass --user. A login needs a quorum, whereas --cert and --auth-jwt-token also work without one.",
            ),
        };
        findings.add(&[], problem);
    }
}

fn quorum(cluster: &Cluster, findings: &mut Findings) {
    if cluster.examined().any(|(_, facts)| facts.leader != 0) {
        return;
    }
    let (running, down) = voters(cluster);
    if cluster.has_witness() && !down.is_empty() {
        return without_leader_or_witness(cluster, &down, findings);
    }
    let (count, all) = (running.len(), running.len() + down.len());
    let quorum = all / 2 + 1;
    let problem = if count == 0 && cluster.examined().any(|(_, facts)| facts.replica.is_some()) {
        replica_without_voters(&down)
    } else if count < quorum {
        let cause = format!(
            "no quorum is reachable: {count} of {all} voters respond, and {quorum} are needed. Writes and \
             linearizable reads fail on those"
        );
        let remedy = format!(
            "Start or reconnect {}. They may still serve behind a partition. Only if their data is lost, stop all \
             members and continue from one with --force-new-cluster, or restore a backup.",
            names(&down)
        );
        Problem::new(Critical, "no-quorum", cause, remedy)
    } else {
        let cause = format!("there is no leader, although {count} of {all} voters respond");
        let remedy = "If this outlasts an election, check the disks and the network between members.";
        Problem::new(Critical, "no-leader", cause, remedy)
    };
    findings.add(&[], problem);
}

/// Only silent voters may be lost, so only then is forcing the remedy.
fn replica_without_voters(voters: &[&MemberReport]) -> Problem {
    let is_refusing = |voter: &&MemberReport| voter.probe() == Probe::Refused;
    let replaced: Vec<_> = voters.iter().copied().filter(|voter| is_replaced(voter)).collect();
    let (cause, remedy) = if !replaced.is_empty() {
        let cause = format!(
            "another cluster runs at the voters' addresses ({}), as after a restore, and the replica still serves the \
             data of the old one",
            names(&replaced)
        );
        (cause, super::replicas::ADD_AGAIN)
    } else if let Some(voter) = voters.iter().copied().find(is_refusing) {
        let cause = format!(
            "no voter can be asked, but {} may still run, because its peer URL does not stay silent ({})",
            display_name(voter),
            voter.error
        );
        (cause, "Check the peer certificates of both sites, and any proxy between them.")
    } else {
        let cause = "no voter responds: either they are down, or this site is cut off from them";
        let remedy = "Check the voters from their own site. Only if they are lost for good, keep them off and run \
                      `gravenutl force --data-dir DIR` on a replica's machine.";
        (cause.to_owned(), remedy)
    };
    Problem::new(Critical, "no-quorum", cause, remedy)
}

/// A running member that no other can dial, although it reaches them.
fn wrong_peer_url(cluster: &Cluster, member: &MemberReport) -> Option<Problem> {
    let observers = cluster.examined().filter(|(_, facts)| facts.uptime_ms >= MIN_UPTIME_MS);
    let views: Vec<_> = observers.filter_map(|(_, facts)| peer(facts, member.id)).collect();
    let reaches_others = match &member.facts {
        Some(facts) => facts.uptime_ms >= MIN_UPTIME_MS && facts.peers.iter().any(|peer| peer.is_connected),
        None => {
            !member.error.is_empty() && cluster.timeline(member.id).is_none() && is_running(cluster, member)
        }
    };
    let has_changed = views.iter().any(|view| view.is_connected && !view.url_error.is_empty());
    let is_unconnected = !views.is_empty() && views.iter().all(|view| !view.is_connected);
    if !reaches_others || !(has_changed || is_unconnected) {
        return None;
    }
    let mut cause =
        format!("the member runs, but the others cannot reach its peer URL {}", member.peer_urls.join(","));
    if let Some(view) = views.iter().find(|view| !view.url_error.is_empty()) {
        cause += &format!(" ({})", view.url_error);
    }
    let advertised = member.facts.as_ref().map_or(&[][..], |facts| &facts.advertised_peer_urls);
    let update = format!("gravenctl member update {:x} --peer-urls", member.id);
    let remedy = if advertised.iter().any(|url| !member.peer_urls.contains(url)) {
        cause += &format!(". It advertises {}", advertised.join(","));
        format!("Correct the member list: `{update} {}`.", advertised.join(","))
    } else {
        format!(
            "Compare the URL with the member's --listen-peer-urls, its peer certificate, DNS and the firewall. \
             `{update} URL` corrects the member list."
        )
    };
    Some(Problem::new(Warning, "wrong-peer-url", cause, remedy))
}

fn without_facts(cluster: &Cluster, member: &MemberReport) -> Option<Problem> {
    if member.facts.is_some() {
        return None;
    }
    let (id, error) =
        (member.id, if member.error.is_empty() { "it reports no facts to peers" } else { &member.error });
    if is_running(cluster, member) {
        let cause = format!("the member runs, but was not examined ({error})");
        let remedy = "Add its client URL to the --endpoints; if it is slow, check its CPU and network.";
        return Some(Problem::new(Note, "not-examined", cause, remedy));
    }
    let (running, down) = voters(cluster);
    let is_at_limit = running.len() == (running.len() + down.len()) / 2 + 1;
    let risk = if is_at_limit { ". One more failure loses the quorum" } else { "" };
    let risk = if member.is_learner { ". It is a learner, so the quorum is not affected" } else { risk };
    Some(if member.name.is_empty() && !member.peer_urls.is_empty() {
        let cause =
            format!("the member was added at {}, but has never joined{risk}", member.peer_urls.join(","));
        let remedy = format!(
            "Start it at that URL with --initial-cluster-state existing, or remove it: \
             `gravenctl member remove {id:x}`."
        );
        Problem::new(Warning, "member-not-started", cause, remedy)
    } else if is_replaced(member) {
        let cause = format!("{error}{risk}");
        let remedy = "Find out whether the member was restored, or its address was given to another cluster.";
        Problem::new(Warning, "member-down", cause, remedy)
    } else {
        let cause = format!("the member is stopped, frozen, overloaded or cut off ({error}){risk}");
        let mut remedy = "Check that it runs and can be reached, and read the end of its log.".to_owned();
        // A removal needs a quorum.
        let is_alone = cluster.examined().any(|(_, facts)| WitnessState::Alone.is_in(facts));
        if running.len() > down.len() || is_alone {
            remedy +=
                &format!(" If its data is lost, run `gravenctl member remove {id:x}` and add it again.");
        }
        Problem::new(Warning, "member-down", cause, remedy)
    })
}

/// Running members that cannot dial each other. A replica that is cut off has its own finding.
fn partition(cluster: &Cluster, misaddressed: &[u64], findings: &mut Findings) {
    let settled = || {
        cluster.examined().filter(|(_, facts)| {
            facts.uptime_ms >= MIN_UPTIME_MS && (facts.leader != 0 || facts.replica.is_none())
        })
    };
    let mut cuts = Vec::new();
    for (from, facts) in settled() {
        let is_cut = |to: &&MemberReport| peer(facts, to.id).is_some_and(|peer| !peer.is_connected);
        let others = settled().map(|(to, _)| to).filter(|to| !misaddressed.contains(&to.id));
        let unreachable: Vec<_> = others.filter(is_cut).collect();
        if !unreachable.is_empty() {
            cuts.push(format!("{} cannot reach {}", display_name(from), names(&unreachable)));
        }
    }
    if !cuts.is_empty() {
        let cause = format!("running members are not connected: {}", cuts.join("; "));
        findings.add(&[], Problem::of_symptom(Warning, "network-partition", cause));
    }
}

fn lagging(facts: &MemberFacts) -> Option<Problem> {
    let cause = "the member is seconds behind the leader";
    facts.is_lagging.then(|| Problem::of_symptom(Warning, "member-lagging", cause))
}

fn leader_changes(cluster: &Cluster, findings: &mut Findings) {
    let changes = cluster.examined().map(|(_, facts)| recent(facts).leader_changes).max().unwrap_or(0);
    if changes >= MANY_LEADER_CHANGES {
        let cause = format!("the leader has changed {changes} times within five minutes");
        findings.add(&[], Problem::of_symptom(Warning, "leader-changes", cause));
    }
}

fn leader_losses(details: &MemberDetails) -> Option<Problem> {
    let losses = details.leader_losses;
    (losses >= MANY_LEADER_CHANGES).then(|| {
        let cause = format!(
            "the member lost contact with the leader {losses} times within five minutes, without an election"
        );
        let remedy = "Look for packet loss, and check that its --election-timeout is ten times the leader's \
             --heartbeat-interval.";
        Problem::new(Warning, "leader-contact-lost", cause, remedy)
    })
}

fn paused(facts: &MemberFacts, details: &MemberDetails) -> Option<Problem> {
    let window_ms = recent(facts).window_ms.max(details.paused_ms);
    (details.paused_ms >= MIN_PAUSED_MS.max(window_ms / 100 * PAUSED_PERCENT)).then(|| {
        let (paused, window) = (millis(details.paused_ms), millis(window_ms));
        let cause = format!("the process was frozen or got no CPU time for {paused} of the last {window}");
        let mut problem = Problem::of_symptom(Warning, "member-paused", cause);
        if facts.leader == facts.member_id && !facts.peers.is_empty() {
            problem.cause += ". It is the leader, so all members' requests wait";
            problem.remedy += " Until then, choose another leader with `gravenctl move-leader ID`.";
        }
        problem
    })
}

fn learners(cluster: &Cluster, findings: &mut Findings) {
    for (member, facts) in cluster.examined().filter(|(member, _)| member.is_learner) {
        if facts.uptime_ms >= LEARNER_UPTIME_MS && !facts.is_lagging && facts.replica.is_none() {
            let cause = "the member is still a learner, so it does not count for the quorum";
            let remedy = format!("Unless that is intended, run `gravenctl member promote {:x}`.", member.id);
            findings.add(&[member], Problem::new(Note, "learner-not-promoted", cause, remedy));
        }
    }
}
