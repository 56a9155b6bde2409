//! Loads the certificates and keys of the listeners that use TLS.

use std::sync::Arc;

use anyhow::{Context, Result};
use net::front::tls::{CertificateExpiry, ClientCertificateMonitor, Endpoint, Suite, Tls};
use tracing::{info, warn};

use crate::Member;
use crate::config::{self, Config, Listener, Security};
use crate::metrics::{Metrics, advance_counter};

#[derive(Clone, Default)]
pub(super) struct ListenerTls {
    pub(super) clients: Option<Arc<Tls>>,
    pub(super) peers: Option<Arc<Tls>>,
    peer_client: Option<Arc<ClientCertificateMonitor>>,
}

impl ListenerTls {
    /// Loads the configured certificates, so that errors appear before any file is touched.
    pub(super) fn open(config: &Config) -> Result<ListenerTls> {
        let (clients, peers) = (&config.client_tls, &config.peer_tls);
        warn_of_unused("client", clients, &config.clients.all_listeners());
        warn_of_unused("peer", peers, &config.cluster.listeners);
        if is_needed(&config.clients.all_listeners()) || is_needed(&config.cluster.listeners) {
            warn_of_unsupported_suites(&clients.settings.suites);
        }
        let peer_client = if is_needed(&config.cluster.listeners) { open_peer_client(peers)? } else { None };
        let open = |kind, tls: &config::Tls, listeners: &[Listener]| match tls.made {
            None if is_needed(listeners) => open(kind, tls).map(Some),
            _ => Ok(None),
        };
        Ok(ListenerTls {
            clients: open("client", clients, &config.clients.all_listeners())?,
            peers: open("peer", peers, &config.cluster.listeners)?,
            peer_client,
        })
    }

    /// Generates and loads the self-signed certificates.
    pub(super) fn make(&mut self, config: &Config) -> Result<()> {
        let make = |kind, tls: &config::Tls, listeners: &[Listener]| match &tls.made {
            Some(made) if is_needed(listeners) => {
                net::listen::make_self_signed(&tls.settings.certificate, &tls.settings.key, made)
                    .with_context(|| format!("failed to get {kind} self-signed certs"))?;
                open(kind, tls).map(Some)
            }
            _ => Ok(None),
        };
        let clients = make("client", &config.client_tls, &config.clients.all_listeners())?;
        let peers = make("peer", &config.peer_tls, &config.cluster.listeners)?;
        self.clients = self.clients.take().or(clients);
        self.peers = self.peers.take().or(peers);
        Ok(())
    }

    /// Exports when the certificates in use expire. Each scrape also reloads changed files.
    pub(super) fn export_expiries(&self, config: &Config, metrics: &Metrics) {
        let witness_files = [config.witness.cert.clone(), config.witness.cacert.clone()];
        let ListenerTls { clients, peers, peer_client } = self.clone();
        metrics.on_scrape(move |families| {
            let of_listeners = clients.iter().chain(&peers).flat_map(|tls| tls.expiries());
            let mut expiries: Vec<_> =
                of_listeners.chain(peer_client.iter().flat_map(|pair| pair.expiries())).collect();
            expiries.extend(witness_files.iter().flatten().flat_map(|file| CertificateExpiry::of_file(file)));
            families.certificate_expiry_seconds.reset();
            for expiry in expiries {
                let labels = [&*expiry.file.to_string_lossy(), &expiry.common_name, &expiry.serial];
                families.certificate_expiry_seconds.with_label_values(&labels).set(expiry.not_after);
            }
        });
    }

    /// From now on a changed CA file or revocation list closes the connections that it no longer admits.
    pub(super) fn close_untrusted_connections(&self, member: &Member) {
        for task in self.clients.iter().chain(&self.peers).filter_map(|tls| tls.close_untrusted_connections())
        {
            member.tasks.spawn(task);
        }
    }

    /// Shows failed handshakes in the member's metrics and diagnosis.
    pub(super) fn report_failures(&self, member: &Member) {
        let mut listeners = Vec::new();
        for (endpoint, port, tls) in
            [(Endpoint::Client, "client", &self.clients), (Endpoint::Peer, "peer", &self.peers)]
        {
            let counter = member.metrics().failed_handshakes_total.with_label_values(&[port]);
            if let Some(tls) = tls.clone() {
                listeners.push((endpoint, Arc::clone(&tls)));
                member.metrics().on_scrape(move |_| advance_counter(&counter, tls.failed_handshakes().total));
            }
        }
        member.health.set_tls_listeners(listeners);
    }
}

/// Reads the files for clients as a start does. `None` if there are none, or if the member makes them.
pub(super) fn check_clients(config: &Config) -> Option<Result<()>> {
    let is_used = config.client_tls.made.is_none() && is_needed(&config.clients.all_listeners());
    is_used.then(|| open("client", &config.client_tls).map(drop))
}

/// Like [`check_clients`], for peers.
pub(super) fn check_peers(config: &Config) -> Option<Result<()>> {
    let tls = &config.peer_tls;
    (tls.made.is_none() && is_needed(&config.cluster.listeners)).then(|| {
        open_peer_client(tls)?;
        open("peer", tls).map(drop)
    })
}

fn open_peer_client(tls: &config::Tls) -> Result<Option<Arc<ClientCertificateMonitor>>> {
    let files = tls.dials_with.as_ref();
    let opened =
        files.map(|(certificate, key)| ClientCertificateMonitor::open(certificate, key).map(Arc::new));
    opened.transpose().context("--peer-client-cert-file and --peer-client-key-file")
}

fn is_needed(listeners: &[Listener]) -> bool {
    listeners.iter().any(|listener| listener.security != Security::Plain)
}

fn open(kind: &str, tls: &config::Tls) -> Result<Arc<Tls>> {
    let settings = &tls.settings;
    let opened = Tls::open(settings.clone())?.with_reverse_lookup(net::discovery::reverse_lookup);
    let path =
        |path: Option<&std::path::PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    let callers = settings.callers.as_ref();
    info!(
        tls_info = format!(
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            settings.certificate.display(),
            settings.key.display(),
            path(tls.dials_with.as_ref().map(|(certificate, _)| certificate)),
            path(tls.dials_with.as_ref().map(|(_, key)| key)),
            path(callers.and_then(|callers| callers.authorities.as_ref())),
            callers.is_some_and(|callers| callers.tell_name),
            path(callers.and_then(|callers| callers.revoked.as_ref())),
        ),
        "starting with {kind} TLS"
    );
    Ok(Arc::new(opened))
}

fn warn_of_unsupported_suites(suites: &[Suite]) {
    let ignored: Vec<&str> = suites.iter().filter_map(|suite| suite.unsupported_name()).collect();
    if !ignored.is_empty() {
        warn!(
            cipher_suites = ignored.join(","),
            "ignoring unsupported cipher suites, which lack forward secrecy or authenticated encryption"
        );
    }
    if !Suite::enables_tls12(suites) {
        warn!("--cipher-suites has no supported suite for TLS 1.2; accepting only TLS 1.3");
    }
}

/// As in etcd, the scheme of a URL overrides the certificates.
fn warn_of_unused(kind: &str, tls: &config::Tls, listeners: &[Listener]) {
    if tls.ignores_auto {
        warn!("ignoring {kind} auto TLS since certs given");
    }
    let (scheme, flag) = match kind {
        "peer" => ("HTTP", "--peer-client-cert-auth"),
        _ => ("http or unix", "--client-cert-auth"),
    };
    let warn = |url: &str, what: &str| match kind {
        "peer" => warn!(peer_url = url, "scheme is {scheme} while {what}"),
        _ => warn!(client_url = url, "scheme is {scheme} while {what}"),
    };
    for listener in listeners.iter().filter(|listener| listener.security != Security::Tls) {
        if !tls.is_empty() {
            warn(&listener.url, "key and cert files are present; ignoring key and cert files");
        }
        if tls.settings.callers.as_ref().is_some_and(|callers| callers.tell_name) {
            warn(&listener.url, &format!("{flag} is enabled; ignoring client cert auth for this URL"));
        }
    }
}
