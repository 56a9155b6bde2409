//! The result of a probe of a peer. The server makes the probe (`server/src/peer_probe.rs`).

use std::fmt;

use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{MemberFacts, MemberReport};

const OTHER_CLUSTER: &str = "a member of another cluster responds at that URL";

/// What a member has found at the URLs of a peer. Each text is the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerProbe {
    /// The port is closed, or nothing responds. Only such a peer counts as lost.
    Silent(String),
    /// The peer was not asked, because its name has no address.
    Unresolved(String),
    /// The request failed in another way, such as a TLS error or an invalid response. The peer may run.
    Refused(String),
    /// A member of the cluster with this ID responds. The ID is 0 if it is unknown.
    OtherCluster(u64),
    /// The peer responds.
    State(PeerState),
}

/// The state of a peer that responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerState {
    /// `None` if the peer has not reported it. etcd never does.
    pub revision: Option<i64>,
    /// False also if that is unknown.
    pub has_leader: bool,
    /// It is a replica whose hash has differed from the leader's.
    pub is_diverged: bool,
}

impl PeerProbe {
    /// The value for a [`MemberReport`].
    pub fn kind(&self) -> Probe {
        match self {
            PeerProbe::Silent(_) => Probe::Silent,
            PeerProbe::Unresolved(_) => Probe::Unresolved,
            PeerProbe::Refused(_) => Probe::Refused,
            PeerProbe::OtherCluster(_) => Probe::OtherCluster,
            PeerProbe::State(_) => Probe::None,
        }
    }
}

impl PeerState {
    /// The state of a peer that has reported these facts.
    pub fn of(facts: &MemberFacts) -> PeerState {
        PeerState {
            revision: Some(facts.revision),
            has_leader: facts.leader != 0,
            is_diverged: facts.replica.is_some_and(|replica| replica.is_diverged),
        }
    }
}

impl fmt::Display for PeerProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerProbe::Silent(reason) => write!(f, "silent: {reason}"),
            PeerProbe::Unresolved(reason) => write!(f, "name not resolved: {reason}"),
            PeerProbe::Refused(reason) => write!(f, "refused: {reason}"),
            PeerProbe::OtherCluster(0) => f.write_str(OTHER_CLUSTER),
            PeerProbe::OtherCluster(id) => write!(f, "{OTHER_CLUSTER}, with the cluster ID {id:x}"),
            PeerProbe::State(state) => {
                match state.revision {
                    Some(revision) => write!(f, "responds, at revision {revision}")?,
                    None => f.write_str("responds, but does not report its revision")?,
                }
                if state.has_leader {
                    f.write_str(", and has a leader")?;
                }
                if state.is_diverged {
                    f.write_str(", and its data differs from the voters'")?;
                }
                Ok(())
            }
        }
    }
}

/// Whether a member of another cluster responds at this member's peer URL.
pub(crate) fn is_replaced(member: &MemberReport) -> bool {
    member.probe() == Probe::OtherCluster
}
