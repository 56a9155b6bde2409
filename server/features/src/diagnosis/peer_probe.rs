//! The result of a probe of a peer. The server makes the probe (`server/src/peer_probe.rs`).
//!
//! Released messages can get no field, so a [`MemberReport`] has a failed probe as the text of its `error`.

use std::fmt;

use server_base::admin_api::gravenpb::MemberReport;

use crate::diagnosis::replica::ReplicaState;

const SILENT: &str = "silent: ";
const UNRESOLVED: &str = "name not resolved: ";
const REFUSED: &str = "refused: ";
/// Earlier releases report only this part.
const OTHER_CLUSTER: &str = "a member of another cluster responds at that URL";
const CLUSTER_ID: &str = ", with the cluster ID ";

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
    /// `None` if the report has an error that is not the result of a probe, as from an earlier release.
    pub fn of(member: &MemberReport) -> Option<PeerProbe> {
        if let Some(facts) = &member.facts {
            return Some(PeerProbe::State(PeerState {
                revision: Some(facts.revision),
                has_leader: facts.leader != 0,
                is_diverged: ReplicaState::of(facts).is_some_and(|replica| replica.is_diverged),
            }));
        }
        if member.error.is_empty() {
            return Some(PeerProbe::State(PeerState::default()));
        }
        if let Some(rest) = member.error.strip_prefix(OTHER_CLUSTER) {
            let id = rest.strip_prefix(CLUSTER_ID).and_then(|id| u64::from_str_radix(id, 16).ok());
            return Some(PeerProbe::OtherCluster(id.unwrap_or(0)));
        }
        let reason = |prefix: &str| member.error.strip_prefix(prefix).map(str::to_owned);
        reason(SILENT)
            .map(PeerProbe::Silent)
            .or_else(|| reason(UNRESOLVED).map(PeerProbe::Unresolved))
            .or_else(|| reason(REFUSED).map(PeerProbe::Refused))
    }

    /// A stable name for scripts.
    pub fn code(&self) -> &'static str {
        match self {
            PeerProbe::Silent(_) => "silent",
            PeerProbe::Unresolved(_) => "unresolved",
            PeerProbe::Refused(_) => "refused",
            PeerProbe::OtherCluster(_) => "other-cluster",
            PeerProbe::State(_) => "responds",
        }
    }
}

impl fmt::Display for PeerProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerProbe::Silent(reason) => write!(f, "{SILENT}{reason}"),
            PeerProbe::Unresolved(reason) => write!(f, "{UNRESOLVED}{reason}"),
            PeerProbe::Refused(reason) => write!(f, "{REFUSED}{reason}"),
            PeerProbe::OtherCluster(0) => f.write_str(OTHER_CLUSTER),
            PeerProbe::OtherCluster(id) => write!(f, "{OTHER_CLUSTER}{CLUSTER_ID}{id:x}"),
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
    matches!(PeerProbe::of(member), Some(PeerProbe::OtherCluster(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_probe_is_read_back_from_its_text_and_another_error_is_not() {
        let read = |error: String| PeerProbe::of(&MemberReport { error, ..MemberReport::default() });
        for probe in [
            PeerProbe::Silent("dial a: Connection refused".to_owned()),
            PeerProbe::Unresolved("dial a: no such host".to_owned()),
            PeerProbe::Refused(format!("{SILENT}{OTHER_CLUSTER}")),
            PeerProbe::OtherCluster(0),
            PeerProbe::OtherCluster(u64::MAX),
        ] {
            assert_eq!(read(probe.to_string()), Some(probe));
        }
        assert_eq!(read("i/o timeout".to_owned()), None);
    }
}
