//! The steps of a start that judge, mark or move a data directory, for `simulation/mistakes`. They are the production
//! code, without its sockets.

use std::path::Path;

use anyhow::Result;
use api::graven::MemberRecord;
use base::files;
use features::diagnosis::PeerProbe;
use replication::Identity;
use state::cluster::Membership;

pub(crate) use super::auto_join::{AdmissionStep, LocalState};
use super::bootstrap::{InitialPeers, Origin};
pub(crate) use super::duplicate::ListedPeer;
pub(crate) use super::force::{FlagFile, members, next_revision};
pub(crate) use super::force_check::{Cause, Verdict};
use super::force_check::{ForceOptions, ProbedPeer, decide_start};
use super::{duplicate, repair};

/// `ask` returns the responses of the members at these URLs.
pub(crate) fn reject_duplicate(
    id: u64,
    members: &[MemberRecord],
    (name, url): (&str, String),
    ask: impl FnOnce(&[String]) -> Vec<ListedPeer>,
) -> Result<()> {
    Ok(duplicate::decide(id, members, name, &[url], ask)?)
}

/// Whether the member `id` is forced. `probe` returns what a peer's URL responds.
pub(crate) fn decide_forcing(
    cause: Cause,
    (id, membership): (u64, &Membership),
    probe: impl Fn(&MemberRecord) -> PeerProbe,
) -> Result<Verdict> {
    let peers: Vec<_> = membership.others(id).map(|peer| ProbedPeer::new(peer, "", probe(peer))).collect();
    let is_learner = membership.member(id).is_some_and(|own| own.is_learner);
    Ok(decide_start(cause, !is_learner, &peers, &ForceOptions::default())?)
}

/// Does the work of `PeersFileWriter`.
pub(crate) fn record_peers(data_dir: &Path, identity: Identity, members: Vec<MemberRecord>) -> Result<()> {
    InitialPeers { identity, origin: Origin::Recovering, members }
        .keep(&files::member(data_dir).join("peers"))
}

/// Quarantines the files if `failure` calls for a repair. Returns whether it has.
pub(crate) fn repair(data_dir: &Path, failure: &anyhow::Error) -> Result<bool> {
    let is_scheduled = repair::schedule(&files::member(data_dir), failure.as_ref());
    repair::quarantine(data_dir, None)?;
    Ok(is_scheduled)
}

/// See [`repair::keep_quarantines`].
pub(crate) fn before_forcing(data_dir: &Path) -> Result<()> {
    repair::keep_quarantines(&state::data_dir::DataDir::open(data_dir, None)?)
}

/// See [`repair::remove_old_quarantines`].
pub(crate) fn when_ready(data_dir: &Path) -> Result<()> {
    repair::remove_old_quarantines(&state::data_dir::DataDir::open(data_dir, None)?);
    Ok(())
}
