//! The CAs and the revocation list for the other side's certificates, and the connections that they have admitted.
//!
//! While there are such connections, the files are examined once a second. After a change each distinct chain is
//! verified again, and the connections of a chain that fails in two rounds in a row are closed. One round is not enough,
//! because it may see a bundle of CAs that is only half written. Dates are not checked again: a client that has renewed
//! its certificate may keep the connection that it made with the old one.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::threads::{self, lock};
use rustls::pki_types::CertificateDer;
use tokio::sync::Notify;

use super::TlsError;
use super::certificate_file::Purpose;
use super::reload::Reloadable;
use super::verifier::{RevocationList, read_cas};
use crate::front::net::Revocation;
use crate::tls::{Certificate, PresentedChain, Side, TrustAnchors};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Chain = Arc<[CertificateDer<'static>]>;

#[derive(Debug)]
pub(super) struct Trust {
    /// The side whose certificates are verified.
    side: Side,
    /// `None` selects the system's roots.
    authorities: Option<PathBuf>,
    revoked: Option<PathBuf>,
    files: Mutex<Option<Files>>,
    open: Mutex<HashMap<Chain, Connections>>,
    has_connections: Notify,
}

#[derive(Debug)]
struct Files {
    cas: Reloadable<Arc<TrustAnchors>>,
    revoked: Option<Reloadable<Arc<RevocationList>>>,
    version: u64,
}

/// One version of the files.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) cas: Arc<TrustAnchors>,
    pub(super) revoked: Option<Arc<RevocationList>>,
    pub(super) version: u64,
}

/// The connections that have presented one chain.
#[derive(Debug, Default)]
struct Connections {
    handles: Vec<Weak<Revocation>>,
    verdict: Verdict,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    /// The files may have changed during the handshake.
    #[default]
    Unchecked,
    /// By this version of the files.
    Admitted(u64),
    RejectedOnce,
}

impl Trust {
    /// Does not read the files yet.
    pub(super) fn new(side: Side, authorities: Option<PathBuf>, revoked: Option<PathBuf>) -> Arc<Trust> {
        let (files, open, has_connections) = Default::default();
        Arc::new(Trust { side, authorities, revoked, files, open, has_connections })
    }

    /// Reloads changed files. It fails only until they have been valid once.
    pub(super) fn rules(&self) -> Result<Rules, TlsError> {
        let mut files = lock(&self.files);
        let Files { cas, revoked, version } = match &mut *files {
            Some(files) => files,
            None => files.insert(self.load()?),
        };
        // Reload each separately, so that an invalid CA file does not block a revocation.
        *version += u64::from(cas.refresh("trusted CAs"));
        *version += u64::from(revoked.as_mut().is_some_and(|list| list.refresh("revoked certificates")));
        let revoked = revoked.as_ref().map(|list| Arc::clone(list.value()));
        Ok(Rules { cas: Arc::clone(cas.value()), revoked, version: *version })
    }

    fn load(&self) -> Result<Files, TlsError> {
        let cas = self.authorities.iter().map(|path| (path.clone(), Some(Purpose::Trust)));
        let open_list = |path| Reloadable::open(vec![(path, None)], RevocationList::read);
        Ok(Files {
            cas: Reloadable::open(cas.collect(), read_cas)?,
            revoked: self.revoked.clone().map(open_list).transpose()?,
            version: 0,
        })
    }

    pub(super) fn expiries(&self) -> Vec<super::CertificateExpiry> {
        lock(&self.files).iter().flat_map(|files| files.cas.expiries()).collect()
    }

    /// Records a connection whose handshake has succeeded.
    pub(super) fn admit(&self, chain: &[CertificateDer<'static>], handle: Weak<Revocation>) {
        lock(&self.open).entry(chain.into()).or_default().handles.push(handle);
        self.has_connections.notify_one();
    }

    /// Never returns.
    pub(super) async fn close_untrusted_connections(self: Arc<Self>) {
        loop {
            while lock(&self.open).is_empty() {
                self.has_connections.notified().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            // The disk may stall, and a thousand chains take a while.
            let trust = Arc::clone(&self);
            threads::io().call(move || trust.check_connections()).await;
        }
    }

    fn check_connections(&self) {
        let Ok(rules) = self.rules() else { return };
        let admitted = Verdict::Admitted(rules.version);
        let mut due = Vec::new();
        lock(&self.open).retain(|chain, connections| {
            connections.handles.retain(|handle| handle.strong_count() > 0);
            let is_open = !connections.handles.is_empty();
            if is_open && connections.verdict != admitted {
                due.push(Arc::clone(chain));
            }
            is_open
        });
        for chain in due {
            let result = rules.check(&chain, self.side);
            let mut open = lock(&self.open);
            let Some(connections) = open.get_mut(&chain) else { continue };
            match result {
                Ok(()) => connections.verdict = admitted,
                Err(_) if connections.verdict != Verdict::RejectedOnce => {
                    connections.verdict = Verdict::RejectedOnce;
                }
                Err(error) => {
                    let handles = std::mem::take(&mut connections.handles);
                    drop(open);
                    close(&chain, &handles, &error);
                }
            }
        }
    }
}

fn close(chain: &[CertificateDer<'_>], handles: &[Weak<Revocation>], error: &TlsError) {
    handles.iter().filter_map(Weak::upgrade).for_each(|handle| handle.revoke());
    let common_name = chain.first().and_then(|leaf| Certificate::parse(leaf)).map(|leaf| leaf.common_name);
    let connections = handles.len();
    tracing::warn!(common_name, connections, %error, "closed connections whose certificate is no longer trusted");
}

impl Rules {
    /// Verifies a chain that has passed a handshake, without its dates.
    pub(super) fn check(&self, chain: &[CertificateDer<'_>], side: Side) -> Result<(), TlsError> {
        let (leaf, intermediates) = chain.split_first().ok_or_else(|| "tls: no certificate".to_owned())?;
        let chain = PresentedChain::parse(leaf, intermediates).map_err(|why| why.to_string())?;
        self.cas.verify(&chain, side, None).map_err(|why| why.to_string())?;
        self.check_revocation(&chain)
    }

    pub(super) fn check_revocation(&self, chain: &PresentedChain<'_>) -> Result<(), TlsError> {
        let rejection = |certificate| self.revoked.as_ref()?.rejection(certificate);
        chain.certificates().iter().find_map(rejection).map_or(Ok(()), |reason| Err(reason.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures_util::FutureExt;
    use rcgen::date_time_ymd;
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;

    use super::*;
    use crate::front::net::{NetStream, Revocable};
    use crate::tls::testing::{Identity, TestCa};

    #[tokio::test]
    async fn closes_only_what_the_files_reject_in_two_rounds() {
        let (dir, a, b) = (tempfile::tempdir().unwrap(), TestCa::new(), TestCa::new());
        let (cas, list) = (dir.path().join("cas"), dir.path().join("list"));
        let intermediate = a.intermediate_with("middle", |params| params.serial_number = Some(8.into()));
        let below = intermediate.identity("below");
        let identities = [
            a.identity_with("expired since", |params| params.not_after = date_time_ymd(2020, 1, 1)),
            a.identity_with("seven", |params| params.serial_number = Some(7.into())),
            Identity { certificate: below.certificate + &intermediate.pem(), ..below },
            b.identity("of b"),
        ];
        let trust = Trust::new(Side::Client, Some(cas.clone()), Some(list.clone()));
        let mut sockets = identities.map(|identity| {
            let (near, far) = UnixStream::pair().unwrap();
            let (socket, handle) = Revocable::wrap(NetStream::Unix(near));
            trust.admit(&crate::tls::certificates(identity.certificate.as_bytes()).unwrap(), handle);
            (socket, far)
        });
        let both = a.pem() + &b.pem();
        for (bundle, revoked, open) in [
            (&both, &[1][..], [true; 4]),
            // Half written, and then complete.
            (&a.pem(), &[1], [true; 4]),
            (&both, &[1], [true; 4]),
            (&String::new(), &[7], [true; 4]),
            (&String::new(), &[7], [true, false, true, true]),
            (&a.pem(), &[7, 8], [true, false, true, true]),
            (&a.pem(), &[7, 8], [true, false, false, false]),
        ] {
            fs::write(&cas, bundle).unwrap();
            fs::write(&list, a.crl(revoked)).unwrap();
            trust.check_connections();
            let writes = sockets.each_mut().map(|(socket, _)| socket.write(b"x").now_or_never());
            assert_eq!(writes.map(|written| !matches!(written, Some(Err(_)))), open, "{revoked:?}");
        }
        drop(sockets);
        trust.check_connections();
        assert!(lock(&trust.open).is_empty());
    }
}
