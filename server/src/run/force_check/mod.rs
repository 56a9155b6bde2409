//! Probes the peers before a member is forced, and decides whether it may be. Any of them that reaches a forced member
//! exits as removed.
//!
//! | the probe of a peer | forcing |
//! |---|---|
//! | silent | is allowed |
//! | refused, a name that does not resolve, or another cluster | is allowed only if the operator says that the peer is lost |
//! | a voter responds, or any peer has a leader | is refused |
//! | a learner responds | is refused if it has later writes, or does not report its revision |
//!
//! That is the rule of `gravenutl force`, and of the flag on a learner. On a voter the flag must work as in etcd, without
//! a list of lost peers. So it is refused only beside a leader, or if half of the voters may run.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use api::graven::MemberRecord;
use base::mutants::fault;
use features::diagnosis::PeerProbe;
use peers::Client;
use replication::witness::is_witness;
use replication::{Identity, LoggedChange, MembershipKind};
use serde::{Deserialize, Serialize};
use state::cluster::{Effect, Membership, validate};

use crate::peer_probe::{Depth, start_probe};

/// Why a member is not forced. Each variant has the name of a peer. Of several reasons, the first in this order is given.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the member at {url} has a leader, and forcing would stop that cluster. To move it, use `gravenctl member \
         promote` or `member update`. To rehearse, restore a snapshot"
    )]
    Leader { name: String, url: String },
    #[error(
        "the voter at {url} responds, and may have later writes. Repair its cluster, or use --force-new-cluster there. \
         To give up its writes, stop it first"
    )]
    Voter { name: String, url: String },
    #[error(
        "{name} at {url} responds, and this member has a quorum with the voters that may run. Forcing would stop them, \
         and lose their later writes. To give those up, stop the other members first"
    )]
    Quorum { name: String, url: String },
    #[error(
        "another cluster runs at {url}, the address of {name}. If the voters were restored, add this member again to \
         their new cluster. If {name} is off for good, use `gravenutl force --assume-lost {name}`"
    )]
    OtherCluster { name: String, url: String },
    #[error(
        "{name} at {url} may still run ({answer}). Only silence or a closed port counts as lost. Repair the \
         connection. If {name} is off for good, use `gravenutl force --assume-lost {name}`"
    )]
    Unclear { name: String, url: String, answer: String },
    #[error(
        "the learner {name} has later writes, up to revision {revision}. Force that one instead. To give up its writes, \
         stop it first"
    )]
    LaterLearner { name: String, revision: i64 },
    #[error(
        "the learner {name} responds, but does not report its revision, so it may have later writes. Compare it with \
         `gravenctl endpoint status`. To give up its writes, stop it first"
    )]
    UnknownRevision { name: String },
}

/// What the decision needs besides the probes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ForceOptions {
    /// This member's revision. Without it, learners are not compared.
    pub(super) revision: Option<i64>,
    /// The peers that are off, according to the operator.
    pub(super) assumed_lost: Vec<u64>,
}

/// Why a member asks whether it may be forced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// `gravenutl force`.
    Command,
    /// `--force-new-cluster`, which the last start did not have.
    Flag,
    /// The flag has stayed since the member was forced or created.
    LeftFlag,
}

/// What a member does that is not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Force,
    /// It starts as an ordinary member.
    Ignore,
}

#[derive(Debug)]
pub(super) struct ProbedPeer {
    pub(super) id: u64,
    /// Its ID if it has no name.
    pub(super) name: String,
    is_learner: bool,
    url: String,
    pub(super) probe: PeerProbe,
    has_failed_lookup: bool,
}

/// Probes all peers at once, for up to `timeout`.
pub(super) fn probe_peers(
    client: &Client,
    identity: Identity,
    membership: &Membership,
    timeout: Duration,
) -> Result<Vec<ProbedPeer>> {
    let peers: Vec<_> = membership.others(identity.member_id).collect();
    let pending: Vec<_> = peers.iter().map(|peer| start_probe(client, peer, Depth::State, timeout)).collect();
    let (sender, answers) = mpsc::channel();
    client.spawn(async move {
        for probe in pending {
            // The receiver may have stopped waiting.
            let _ = sender.send(probe.await);
        }
    });
    let mut probed = Vec::new();
    for peer in peers {
        let answers = answers.recv().context("the member is stopping")?;
        let (url, probe) = answers.result(identity.cluster_id);
        probed.push(ProbedPeer {
            has_failed_lookup: answers.has_failed_lookup(),
            ..ProbedPeer::new(peer, url, probe)
        });
    }
    Ok(probed)
}

pub(super) fn decide(peers: &[ProbedPeer], options: &ForceOptions) -> Result<(), Refusal> {
    fault!(OperatorFault::ForcesBesideLeader, return Ok(()));
    peers.iter().filter_map(|peer| peer.refusal(options)).min().map_or(Ok(()), Err)
}

/// The decision at a start. `is_voter` is about this member.
pub(super) fn decide_start(
    cause: Cause,
    is_voter: bool,
    peers: &[ProbedPeer],
    options: &ForceOptions,
) -> Result<Verdict, Refusal> {
    fault!(OperatorFault::ForcesBesideLeader, return Ok(Verdict::Force));
    let voters = || peers.iter().filter(|peer| !peer.is_learner);
    let may_run = voters().filter_map(|peer| peer.refusal(options));
    let may_run: Vec<_> =
        may_run.filter(|refusal| !matches!(refusal, Refusal::OtherCluster { .. })).collect();
    let all = voters().count() + usize::from(is_voter);
    let strictly = decide(peers, options).map(|()| Verdict::Force);
    let has_leader = matches!(strictly, Err(Refusal::Leader { .. }));
    match cause {
        Cause::Flag if is_voter && !has_leader => {
            let is_minority = 2 * may_run.len() < all;
            match may_run.into_iter().min().filter(|_| !is_minority) {
                None => Ok(Verdict::Force),
                Some(Refusal::Voter { name, url }) => Err(Refusal::Quorum { name, url }),
                Some(unclear) => Err(unclear),
            }
        }
        Cause::Flag | Cause::Command => strictly,
        Cause::LeftFlag => Ok(Verdict::Ignore),
    }
}

/// A line for each peer.
pub(super) fn describe(peers: &[ProbedPeer], options: &ForceOptions) -> String {
    let mut lines = String::new();
    for peer in peers {
        let ProbedPeer { name, url, probe, .. } = peer;
        let role = if peer.is_learner { "Learner" } else { "Voter" };
        let is_decided = matches!(probe, PeerProbe::Silent(_) | PeerProbe::State(_));
        let note =
            if !is_decided && options.assumed_lost.contains(&peer.id) { " It is assumed lost." } else { "" };
        lines += &format!("{role} {name} at {url}: {probe}.{note}\n");
    }
    lines
}

/// The IDs of the peers in a list of names or IDs, separated by commas.
pub(super) fn find_peers(list: &str, membership: &Membership, own_id: u64) -> Result<Vec<u64>> {
    let find = |word: &str| {
        let mut peers = membership.others(own_id);
        let peer = peers.find(|peer| peer.name == word || format!("{:x}", peer.id) == word);
        peer.map(|peer| peer.id).with_context(|| format!("--assume-lost names {word:?}, which is not a peer"))
    };
    list.split(',').map(str::trim).filter(|word| !word.is_empty()).map(find).collect()
}

impl ProbedPeer {
    pub(super) fn new(peer: &MemberRecord, url: &str, probe: PeerProbe) -> ProbedPeer {
        let name = if peer.name.is_empty() { format!("{:x}", peer.id) } else { peer.name.clone() };
        let url = url.to_owned();
        ProbedPeer { id: peer.id, name, is_learner: peer.is_learner, url, probe, has_failed_lookup: false }
    }

    /// Whether it was not asked because its name has no address. A name server that is down does not show that.
    pub(super) fn is_unknown_host(&self) -> bool {
        matches!(self.probe, PeerProbe::Unresolved(_)) && !self.has_failed_lookup
    }

    fn refusal(&self, options: &ForceOptions) -> Option<Refusal> {
        let name = self.name.clone();
        let url = self.url.clone();
        let is_assumed_lost = options.assumed_lost.contains(&self.id);
        fault!(ProbeFault::AssumesRunningPeerLost, (!is_assumed_lost).then_some(())?);
        let state = match &self.probe {
            PeerProbe::State(state) => state,
            PeerProbe::Silent(_) => return None,
            _ if is_assumed_lost => return None,
            PeerProbe::OtherCluster(_) => return Some(Refusal::OtherCluster { name, url }),
            PeerProbe::Unresolved(answer) | PeerProbe::Refused(answer) => {
                return Some(Refusal::Unclear { name, url, answer: answer.clone() });
            }
        };
        let has_leader = state.has_leader;
        fault!(ProbeFault::IgnoresLeaderOfLearner, let has_leader = has_leader && !self.is_learner);
        if has_leader {
            return Some(Refusal::Leader { name, url });
        }
        if !self.is_learner {
            return Some(Refusal::Voter { name, url });
        }
        let own_revision = options.revision?;
        match state.revision {
            // A diverged replica cannot be forced in this one's place.
            Some(revision) if revision <= own_revision || state.is_diverged => None,
            Some(revision) => Some(Refusal::LaterLearner { name, revision }),
            None => Some(Refusal::UnknownRevision { name }),
        }
    }
}

/// The members after the changes in the log. Of those that are not known to be committed, only additions count.
pub(super) fn members_after(mut membership: Membership, changes: Vec<LoggedChange>) -> Membership {
    for LoggedChange { change, is_committed, .. } in changes {
        let id = change.member_id;
        let is_addition = change.kind != MembershipKind::Remove && membership.member(id).is_none();
        if (is_committed || is_addition)
            && !is_witness(id)
            && let Ok(effect) = validate(&membership, &change, usize::MAX)
        {
            membership.members.retain(|member| member.id != id);
            if let Effect::Upsert(member) = effect {
                membership.members.push(member);
                membership.members.sort_by_key(|member| member.id);
            }
        }
    }
    membership
}

#[cfg(test)]
mod tests;
