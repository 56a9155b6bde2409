//! Changes of the membership by an embedded member: it adds and promotes others, and publishes its peer URLs.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::graven::MemberRecord;
use net::front::grpc::{self, Status};
use replication::Identity;
use state::data_dir::has_wal;

use super::setup::{PeerPort, Setup};
use super::{EmbeddedError, EmbeddedServer};
use crate::Member;
use crate::run::bootstrap::{InitialPeers, Origin};

/// For each membership change, including the time in which the cluster counts as unhealthy after the previous one.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Adds a member in the same program to a cluster: first as a learner, so that a failed start costs no quorum.
pub(super) fn add_member(
    existing: &EmbeddedServer,
    flags: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<EmbeddedServer, EmbeddedError> {
    let mut setup = Setup::new(flags, &unused_name(existing)?, PeerPort::Free)?;
    let (storage, peer_urls) = (&setup.config.storage, setup.config.cluster.peer_urls.clone());
    if has_wal(&storage.data_dir, storage.wal_dir.as_deref()) {
        return Err(EmbeddedError::Flags(format!("{} has a member's data", storage.data_dir.display())));
    }
    publish_peer_urls(existing)?;
    let (member_id, cluster_id) = {
        let member = existing.member()?;
        (member.unused_member_id(&peer_urls), member.cluster_id())
    };
    let learner = MemberRecord { id: member_id, peer_urls, is_learner: true, ..MemberRecord::default() };
    change(existing, |member| {
        let learner = learner.clone();
        async move { member.add_member(&learner).await }
    })?;
    // The other members may not have applied the change yet, so the new member does not ask them for the list.
    let members = existing.member()?.members().get().members.clone();
    let identity = Identity { cluster_id, member_id };
    setup.admitted = Some(InitialPeers { identity, origin: Origin::Joiner, members });
    start_and_promote(existing, setup, member_id).inspect_err(|_| {
        // The caller needs the first error. A learner that remains has no vote.
        let _ = change(existing, |member| async move { member.remove_member(member_id).await });
    })
}

fn start_and_promote(
    existing: &EmbeddedServer,
    setup: Setup,
    id: u64,
) -> Result<EmbeddedServer, EmbeddedError> {
    let new = EmbeddedServer::run(setup)?;
    // Catching up with a large store takes long, so only the loss of the existing member ends this wait.
    while let Err(error) = new.wait_until_ready(RETRY_INTERVAL) {
        if error != EmbeddedError::NotReady {
            return Err(error);
        }
        existing.check()?;
    }
    if new.member()?.is_replica() {
        return Ok(new);
    }
    // A ready member has caught up. With `--learner-auto-promote` it may have promoted itself.
    change(&new, |member| async move {
        member.propose_promotion(id).await.or_else(|status| match status == grpc::MEMBER_NOT_LEARNER {
            true => Ok(()),
            false => Err(status),
        })
    })?;
    change(existing, |member| async move { member.catch_up().await })?;
    Ok(new)
}

fn unused_name(existing: &EmbeddedServer) -> Result<String, EmbeddedError> {
    let membership = existing.member()?.members().get();
    let mut names = (membership.members.len() + 1..).map(|number| format!("member-{number}"));
    let unused = names.find(|name| membership.members.iter().all(|known| known.name != *name));
    Ok(unused.expect("there are more names than members"))
}

/// The only member of a cluster may be listed with the peer URLs of an earlier start, which no peer has needed so far.
fn publish_peer_urls(existing: &EmbeddedServer) -> Result<(), EmbeddedError> {
    change(existing, |member| {
        let urls = existing.peer_urls.clone();
        async move {
            let is_outdated = matches!(&member.members().get().members[..], [only] if only.peer_urls != urls);
            if is_outdated { member.update_member(member.member_id(), urls).await } else { Ok(()) }
        }
    })
}

/// Runs a task of the member, and repeats it while `--strict-reconfig-check` waits for a peer that has just connected.
fn change<F: Future<Output = Result<(), Status>> + Send + 'static>(
    server: &EmbeddedServer,
    task: impl Fn(Arc<Member>) -> F,
) -> Result<(), EmbeddedError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let member = server.member()?;
        let (timer, task) = (Arc::clone(&member), task(Arc::clone(&member)));
        match member.tasks.wait_for(async move { timer.with_timeout(task).await }) {
            Some(Ok(())) => return Ok(()),
            Some(Err(status)) if status == grpc::UNHEALTHY && Instant::now() < deadline => {}
            failed => {
                server.check()?;
                let status = failed.and_then(Result::err).unwrap_or(grpc::STOPPED);
                return Err(EmbeddedError::AddMember(status.message.to_string()));
            }
        }
        std::thread::sleep(10 * RETRY_INTERVAL);
    }
}
