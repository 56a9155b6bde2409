//! TLS for the gRPC proxy's clients, and for its connections to members.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base::threads::lock;
use net::discovery::Address;
use net::front::tls::{ClientAuth, Endpoint, Settings, Suite, Tls, Version};
use net::listen::SelfSigned;
use net::tls;
use rustls::ClientConfig;
use server_base::pflag::Flags;
use tracing::{info, warn};

use super::path;
use crate::proxy::Error;

pub(crate) struct ClientTls {
    files: tls::Settings,
    /// Use TLS for endpoints without a scheme.
    is_default: bool,
    last_valid: Mutex<Option<Arc<ClientConfig>>>,
}

impl ClientTls {
    /// Checks the files that the flags name.
    pub(crate) fn open(flags: &Flags) -> Result<ClientTls, Error> {
        let [cacert, cert, key] = ["cacert", "cert", "key"].map(|name| path(flags, name));
        let skip_verify = flags.bool("insecure-skip-tls-verify");
        if skip_verify {
            warn!("--insecure-skip-tls-verify was given; the certificates of members are not verified");
        }
        let is_default = skip_verify || cacert.is_some() || cert.is_some() || key.is_some();
        let files = tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: false };
        let tls = ClientTls { files, is_default, last_valid: Mutex::default() };
        if is_default {
            tls.config()?;
        }
        Ok(tls)
    }

    pub(crate) fn is_used_for(&self, address: &Address) -> bool {
        address.is_secure.unwrap_or(self.is_default)
    }

    /// Reads the files again. While they are invalid, as during a rotation, returns the last valid configuration.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let mut last_valid = lock(&self.last_valid);
        match (self.load(), &*last_valid) {
            (Ok(config), _) => Ok(Arc::clone(last_valid.insert(Arc::new(config)))),
            (Err(error), Some(config)) => {
                warn!(%error, "changed TLS files are invalid; keeping the previous configuration");
                Ok(Arc::clone(config))
            }
            (Err(error), None) => Err(error),
        }
    }

    fn load(&self) -> Result<ClientConfig, Error> {
        let config = self.files.config().map_err(|error| {
            Error::flag(error.flag.trim_start_matches('-'), format!("{}: {error}", error.path.display()))
        })?;
        // A member would treat every client without a token as the user of that name. The check looks at the loaded
        // certificate, because the file may have changed since.
        let schemes = config.crypto_provider().signature_verification_algorithms.supported_schemes();
        let identity = config.client_auth_cert_resolver.resolve(&[], &schemes);
        let Some(leaf) = identity.as_ref().and_then(|identity| identity.cert.first()) else {
            return Ok(config);
        };
        match tls::Certificate::parse(leaf).map(|certificate| certificate.common_name).as_deref() {
            Some("") => Ok(config),
            Some(name) => Err(Error::flag("cert", format!("cert has non empty Common Name ({name})"))),
            None => Err(Error::flag("cert", "the certificate is malformed")),
        }
    }

    /// Go's text for an error of a connection.
    pub(crate) fn error_text(error: &io::Error) -> String {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => tls::error_text(error),
            None => net::listen::os_error::reason(error),
        }
    }
}

/// Loads the listener's files. `None` if the flags do not ask for TLS.
pub(crate) fn server_tls(flags: &Flags) -> Result<Option<Arc<Tls>>, Error> {
    let (versions, suites) = (versions(flags)?, suites(flags)?);
    if versions.0 == Version::Tls13 && !suites.is_empty() {
        let reason = "cipher suites cannot be configured when only TLS1.3 is enabled";
        return Err(Error::flag("listen-cipher-suites", reason));
    }
    let (authorities, revoked) = (path(flags, "trusted-ca-file"), path(flags, "client-crl-file"));
    if revoked.is_some() && authorities.is_none() {
        let reason = "has no effect, because clients need no certificate: set --trusted-ca-file";
        // etcd's end-to-end tests give a list to each proxy, also to one that has no certificate of its own.
        let is_etcd = std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with("etcd"));
        if !is_etcd || path(flags, "cert-file").is_some() {
            return Err(Error::flag("client-crl-file", reason));
        }
        warn!("--client-crl-file {reason}");
    }
    let (certificate, key) = match (path(flags, "cert-file"), path(flags, "key-file")) {
        (Some(certificate), Some(key)) => (certificate, key),
        (Some(_), None) => return Err(Error::flag("cert-file", "needs --key-file")),
        (None, Some(_)) => return Err(Error::flag("key-file", "needs --cert-file")),
        (None, None) if flags.bool("auto-tls") => self_signed(flags)?,
        (None, None) if authorities.is_none() => return Ok(None),
        (None, None) => return Err(Error::flag("trusted-ca-file", "needs --cert-file and --key-file")),
    };
    let tls_info =
        format!("cert = {}, trusted-ca = {}", certificate.display(), flags.text("trusted-ca-file"));
    let mut settings =
        Settings { endpoint: Endpoint::Client, certificate, key, callers: None, suites, versions };
    // The files are added one by one, so that an error names the right flag.
    let open =
        |flag, settings: &Settings| Tls::open(settings.clone()).map_err(|error| Error::flag(flag, error));
    let mut tls = open("cert-file, --key-file", &settings)?;
    if authorities.is_some() {
        let callers = ClientAuth { authorities, ..ClientAuth::default() };
        settings.callers = Some(callers.clone());
        tls = open("trusted-ca-file", &settings)?;
        if revoked.is_some() {
            settings.callers = Some(ClientAuth { revoked, ..callers });
            tls = open("client-crl-file", &settings)?;
        }
    }
    info!(tls_info, "gRPC proxy server TLS");
    Ok(Some(Arc::new(tls)))
}

fn versions(flags: &Flags) -> Result<(Version, Version), Error> {
    let version = |name, default| match flags.text(name) {
        "" => Ok(default),
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        other => Err(Error::flag(
            name,
            format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)"),
        )),
    };
    let (min, max) =
        (version("tls-min-version", Version::Tls12)?, version("tls-max-version", Version::Tls13)?);
    if min > max {
        Err(Error::flag("tls-min-version", "is greater than --tls-max-version"))
    } else {
        Ok((min, max))
    }
}

fn suites(flags: &Flags) -> Result<Vec<Suite>, Error> {
    let suite = |name: &String| {
        let unknown = || Error::flag("listen-cipher-suites", format!("unexpected TLS cipher suite {name:?}"));
        let suite = Suite::known_to_go(name).ok_or_else(unknown)?;
        if suite.unsupported_name().is_some() {
            tracing::warn!(cipher_suite = name, "ignoring an unsupported cipher suite");
        }
        Ok(suite)
    };
    flags.list("listen-cipher-suites").iter().map(suite).collect()
}

/// The certificate and key of `--auto-tls`, at the paths that etcd uses.
fn self_signed(flags: &Flags) -> Result<(PathBuf, PathBuf), Error> {
    let years = flags.uint("self-signed-cert-validity");
    if years == 0 {
        return Err(Error::flag("self-signed-cert-validity", "must be greater than 0"));
    }
    let address =
        Address::parse(flags.text("listen-addr")).map_err(|reason| Error::flag("listen-addr", reason))?;
    let dir = Path::new(flags.text("data-dir")).join("fixtures/proxy");
    let (certificate, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    net::listen::make_self_signed(
        &certificate,
        &key,
        &SelfSigned { hosts: vec![address.server_name().to_owned()], years },
    )
    .map_err(|error| Error::flag("auto-tls", format!("{error:#}")))?;
    Ok((certificate, key))
}
