//! The connections to the peers: how to dial them, their addresses, and when raft may start to send.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use peers::{Client, DialOptions, Peers, StreamCompression};
use replication::witness::is_witness;
use replication::{Flush, LoggedChange, MembershipKind, Message, Snapshot, Transport};
use state::cluster::Members;
use state::kv::entry_filter;

use super::bootstrap::{self, InitialPeers, Origin};
use super::duplicate::{self, DuplicateError};
use super::hosting::Hosting;
use super::removal::{Data, Removal};
use crate::config::{Cluster, Config, MemberSource};
use crate::metrics::Metrics;
use crate::witness_handle::WitnessHandle;
use crate::{Member, descriptors};

/// How long a peer may take to report whether this founder has run before.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn client(config: &Config) -> Result<Client> {
    let (tls, settings) = (&config.peer_tls, &config.peer_tls.settings);
    // With self-signed certificates, members neither request nor verify certificates.
    let verify = tls.made.is_none();
    let listens_with =
        (verify && !tls.is_empty()).then(|| (settings.certificate.clone(), settings.key.clone()));
    let authorities = settings.callers.as_ref().and_then(|callers| callers.authorities.clone());
    // Forged SRV records could name any host that has a certificate from a public CA.
    let server_name = match &config.cluster.bootstrap.source {
        MemberSource::Dns { domain, .. } if authorities.is_none() => Some(domain.clone()),
        _ => None,
    };
    let dialing = DialOptions {
        identity: tls.dials_with.clone().or(listens_with),
        authorities,
        revoked: settings.callers.as_ref().and_then(|callers| callers.revoked.clone()),
        verify,
        server_name,
        allowed: settings.callers.as_ref().map(|callers| callers.allowed.clone()).unwrap_or_default(),
        suites: settings.suites.clone(),
        versions: settings.versions,
        local_address: config.cluster.local_address,
        timeout: Duration::from_secs(1) + config.cluster.election,
    };
    Client::start(dialing).context("cannot prepare connections to peers")
}

/// The peer transport. Dropping this stops it.
pub(super) struct PeerLinks {
    pub(super) peers: Peers,
    pub(super) removal: Removal,
    first: InitialPeers,
    cluster: Cluster,
    hosting: Hosting,
    may_send: Arc<AtomicBool>,
    /// Whether this run has known a witness or another learner, so that a peer with fewer writes may get forced.
    has_forceable_peer: Arc<AtomicBool>,
}

impl PeerLinks {
    pub(super) fn new(
        config: &Config,
        first: InitialPeers,
        client: Client,
        replication: &replication::Config,
        metrics: &Metrics,
        hosting: &Hosting,
    ) -> PeerLinks {
        let cluster = &config.cluster;
        let options = peers::Options {
            member_id: first.identity.member_id,
            cluster_id: first.identity.cluster_id,
            peer_urls: cluster.peer_urls.clone(),
            version: config.membership.version.clone(),
            read_timeout: cluster.read_timeout,
            write_timeout: cluster.write_timeout,
            max_request_bytes: config.clients.max_request_bytes,
            max_connections: descriptors::for_peers(),
            bind_ids: cluster.bind_ids,
            max_unsent_entry_bytes: replication.limits.unsent_bytes() as usize,
            compression: entry_filter(&config.storage.compression).map(|filter| StreamCompression {
                filter,
                cpu_shortage: replication.wal.watch.cpu_shortage().clone(),
                uncompressed_bytes: metrics.peer_uncompressed_bytes_total.clone(),
                sent_bytes: metrics.peer_compressed_bytes_total.clone(),
            }),
            stored_form: crate::transport::stored_form_name(&config.storage.compression),
        };
        let peers = Peers::new(client, options, crate::transport::meters(metrics));
        let removal = Removal::new(hosting);
        let has_forceable_peer = Arc::new(AtomicBool::new(false));
        let (reported, is_in_doubt) = (removal.clone(), Arc::clone(&has_forceable_peer));
        peers.on_removed(move || {
            reported.announce(if is_in_doubt.load(Ordering::Acquire) { Data::Keep } else { Data::Obsolete })
        });
        let (id, fail_stop) = (first.identity.member_id, hosting.fail_stop());
        peers.on_duplicate(move |url| fail_stop(&DuplicateError::Running { id, url }));
        let may_send =
            Arc::new(AtomicBool::new(first.origin != Origin::Unconfirmed && !cluster.initial_corrupt_check));
        PeerLinks {
            peers,
            removal,
            first,
            cluster: Cluster { force_new: replication.force_new_cluster.is_some(), ..cluster.clone() },
            hosting: hosting.clone(),
            may_send,
            has_forceable_peer,
        }
    }

    /// Fails if the member must give up its start.
    pub(super) fn check(&self) -> Result<()> {
        // A removal interrupts too, and is the more exact reason.
        let interrupted = self.hosting.check();
        self.removal.check()?;
        Ok(interrupted?)
    }

    /// Fails if the data directory is another member's, or a copy of it.
    pub(super) fn reject_duplicate(&self, members: &Members, name: &str) -> Result<(), DuplicateError> {
        // A forced cluster has no peers.
        if self.cluster.force_new {
            return Ok(());
        }
        let (membership, identity) = (members.get(), self.first.identity);
        let is_listed = membership.member(identity.member_id).is_some();
        let current = if is_listed { &membership.members } else { &self.first.members };
        duplicate::check(&self.peers, identity, current, name, &self.cluster.peer_urls)
    }

    /// A member that has not applied its own addition yet knows its role from the list with which it has joined.
    pub(super) fn is_learner(&self, member: &Member) -> bool {
        let membership = member.members().get();
        let joined_as = || self.first.members.iter().find(|known| known.id == member.member_id());
        membership.member(member.member_id()).or_else(joined_as).is_some_and(|known| known.is_learner)
    }

    /// A peer may report this member's removal before these changes of its log are applied.
    pub(super) fn expect(&self, changes: &[LoggedChange]) {
        let mut of_peers = changes
            .iter()
            .map(|logged| &logged.change)
            .filter(|change| change.member_id != self.first.identity.member_id);
        let found =
            of_peers.any(|change| change.kind == MembershipKind::AddLearner || is_witness(change.member_id));
        self.has_forceable_peer.fetch_or(found, Ordering::Release);
    }

    /// Keeps the transport's list of members up to date.
    pub(super) fn follow(&self, members: &Members) {
        let (peers, removal, first) = (self.peers.clone(), self.removal.clone(), self.first.clone());
        let (own, has_forceable_peer) = (first.identity.member_id, Arc::clone(&self.has_forceable_peer));
        members.on_change_with_witness(move |membership, witness| {
            if membership.removed.contains(&own) {
                return removal.announce(Data::Obsolete);
            }
            let has_learner = membership.others(own).any(|peer| peer.is_learner);
            has_forceable_peer.fetch_or(has_learner || witness.is_some(), Ordering::Release);
            // A joining member applies old membership entries until it reaches its own. Those addresses may be
            // obsolete, and so may a witness.
            let is_listed = membership.member(own).is_some();
            peers.set_has_witness(is_listed && witness.is_some());
            let current = if is_listed { &membership.members } else { &first.members };
            let urls = current.iter().map(|member| (member.id, member.peer_urls.clone()));
            peers.set_members(urls.collect(), &membership.removed);
        });
    }

    /// Wraps `transport` so that it sends nothing until this member is [confirmed](PeerLinks::confirm).
    pub(super) fn guard<T>(&self, transport: T, witness: Arc<WitnessHandle>) -> GatedTransport<T> {
        GatedTransport {
            transport,
            witness,
            may_send: Arc::clone(&self.may_send),
            hosting: self.hosting.clone(),
        }
    }

    /// Lets raft send if the member is confirmed, and returns whether it is. If it is not, queries the peers again and
    /// records a confirmation in `file`.
    pub(super) fn confirm(&mut self, file: &Path) -> Result<bool> {
        if self.first.origin == Origin::Unconfirmed
            && bootstrap::confirm(&self.first, &self.cluster, self.peers.client(), CONFIRM_TIMEOUT)?
        {
            // Persist first: once the member sends, its peers report that it has run.
            self.first.confirm(file)?;
        }
        let may_send = self.first.origin != Origin::Unconfirmed;
        self.may_send.store(may_send, Ordering::Release);
        Ok(may_send)
    }
}

impl Drop for PeerLinks {
    fn drop(&mut self) {
        self.peers.stop();
    }
}

/// Drops the votes and acknowledgments of a member that may have been wiped, has not compared its hash yet, or has failed.
pub(super) struct GatedTransport<T> {
    transport: T,
    witness: Arc<WitnessHandle>,
    may_send: Arc<AtomicBool>,
    hosting: Hosting,
}

impl<V, T: Transport<V>> Transport<V> for GatedTransport<T> {
    fn send(&mut self, messages: Vec<Message>) {
        if self.may_send.load(Ordering::Acquire) && !self.hosting.has_failed() {
            self.transport.send(messages);
        }
    }

    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<V>) {
        if !self.hosting.has_failed() {
            self.transport.send_snapshot(to, term, snapshot);
        }
    }

    fn ask_witness(&mut self, request: replication::witness::Request) {
        if self.may_send.load(Ordering::Acquire) && !self.hosting.has_failed() {
            self.witness.ask(request);
        }
    }

    fn flusher(&mut self) -> Option<Arc<dyn Flush>> {
        self.transport.flusher()
    }

    fn members(&mut self, ids: &[u64]) {
        self.transport.members(ids);
    }

    fn disk_catch_up(&self) -> Option<replication::DiskCatchUp> {
        self.transport.disk_catch_up()
    }
}
