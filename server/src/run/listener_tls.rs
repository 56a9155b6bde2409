//! Loads the certificates and keys of the listeners that use TLS.

use std::sync::Arc;

use anyhow::{Context, Result};
use front::tls::{Tls, check_key_pair};
use tracing::{info, warn};

use super::self_signed;
use crate::config::{self, Config, Listener, Security};

#[derive(Default)]
pub(super) struct ListenerTls {
    clients: Option<Arc<Tls>>,
    peers: Option<Arc<Tls>>,
}

impl ListenerTls {
    /// Loads the configured certificates, so that errors appear before any file is touched.
    pub(super) fn open(config: &Config) -> Result<ListenerTls> {
        let (clients, peers) = (&config.client_tls, &config.peer_tls);
        warn_of_unused("client", clients, &config.clients.all_listeners());
        warn_of_unused("peer", peers, &config.cluster.listeners);
        if let Some((certificate, key)) = &peers.dials_with
            && is_needed(&config.cluster.listeners)
        {
            check_key_pair(certificate, key).context("--peer-client-cert-file and --peer-client-key-file")?;
        }
        let open = |kind, tls: &config::Tls, listeners: &[Listener]| match tls.made {
            None if is_needed(listeners) => open(kind, tls).map(Some),
            _ => Ok(None),
        };
        Ok(ListenerTls {
            clients: open("client", clients, &config.clients.all_listeners())?,
            peers: open("peer", peers, &config.cluster.listeners)?,
        })
    }

    /// Generates and loads the self-signed certificates.
    pub(super) fn make(&mut self, config: &Config) -> Result<()> {
        let make = |kind, tls: &config::Tls, listeners: &[Listener]| match &tls.made {
            Some(made) if is_needed(listeners) => {
                self_signed::make(&tls.settings.certificate, &tls.settings.key, made)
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

    pub(super) fn clients(&self) -> Option<&Arc<Tls>> {
        self.clients.as_ref()
    }

    pub(super) fn peers(&self) -> Option<&Arc<Tls>> {
        self.peers.as_ref()
    }
}

fn is_needed(listeners: &[Listener]) -> bool {
    listeners.iter().any(|listener| listener.security != Security::Plain)
}

fn open(kind: &str, tls: &config::Tls) -> Result<Arc<Tls>> {
    let settings = &tls.settings;
    let opened = Tls::open(settings.clone())?.with_reverse_lookup(discovery::reverse_lookup);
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
