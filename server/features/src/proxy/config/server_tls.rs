//! TLS for the gRPC proxy's clients.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use net::discovery::Address;
use net::front::tls::{ClientAuth, Endpoint, Settings, Suite, Tls, Version};
use net::listen::SelfSigned;
use server_base::pflag::Flags;
use tracing::info;

use super::path;
use crate::proxy::Error;

/// Loads the listener's files. `None` if the flags do not ask for TLS.
pub(crate) fn server_tls(flags: &Flags) -> Result<Option<Arc<Tls>>, Error> {
    let (versions, suites) = (versions(flags)?, suites(flags)?);
    if versions.0 == Version::Tls13 && !suites.is_empty() {
        let reason = "cipher suites cannot be configured when only TLS1.3 is enabled";
        return Err(Error::flag("listen-cipher-suites", reason));
    }
    let (authorities, revoked) = (path(flags, "trusted-ca-file"), path(flags, "client-crl-file"));
    if revoked.is_some() && authorities.is_none() {
        tracing::warn!(
            "--client-crl-file has no effect without --trusted-ca-file: clients need no certificate"
        );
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
