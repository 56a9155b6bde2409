//! The TLS flags. etcd has the same set for clients and for peers.

use std::path::{Path, PathBuf};

use net::front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Suite, Version};
use net::listen::SelfSigned;

use super::command_line::Flags;
use super::urls::{Listener, Security};
use super::{Clients, ConfigError, reject};

/// The TLS configuration of client or peer listeners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The settings of a TLS listener. Without a certificate and key there is no TLS.
    pub settings: Settings,
    /// Generate a self-signed certificate if none exists.
    pub made: Option<SelfSigned>,
    /// Auto-TLS is ignored, because a certificate was given.
    pub ignores_auto: bool,
    /// The certificate and key for outgoing connections, instead of the listener's.
    pub dials_with: Option<(PathBuf, PathBuf)>,
}

struct FlagNames {
    endpoint: Endpoint,
    /// The prefix of each flag.
    prefix: &'static str,
    revoked: &'static str,
    allowed_names: Option<&'static str>,
    allowed_hosts: &'static str,
    /// Relative to the data directory, as in etcd.
    dir: &'static str,
}

const CLIENT: FlagNames = FlagNames {
    endpoint: Endpoint::Client,
    prefix: "",
    revoked: "client-crl-file",
    allowed_names: None,
    allowed_hosts: "client-cert-allowed-hostname",
    dir: "fixtures/client",
};

const PEER: FlagNames = FlagNames {
    endpoint: Endpoint::Peer,
    prefix: "peer-",
    revoked: "peer-crl-file",
    allowed_names: Some("peer-cert-allowed-cn"),
    allowed_hosts: "peer-cert-allowed-hostname",
    dir: "fixtures/peer",
};

impl Tls {
    pub(super) fn of_clients(flags: &Flags, data: &Path, clients: &Clients) -> Result<Tls, ConfigError> {
        let urls = &clients.all_listeners();
        let tls = Tls::from_flags(flags, &CLIENT, data, urls)?;
        if let (Some(url), true) = (first_secure(urls), tls.is_empty()) {
            let is_for_clients = clients.listeners.contains(url) || clients.http_listeners.contains(url);
            let kind = if is_for_clients { "client" } else { "metrics" };
            return reject(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for {kind} url {} with HTTPS scheme",
                url.url
            ));
        }
        tls.check(urls)
    }

    pub(super) fn of_peers(flags: &Flags, data: &Path, urls: &[Listener]) -> Result<Tls, ConfigError> {
        let dials_with = match ["peer-client-cert-file", "peer-client-key-file"].map(|name| flags.text(name))
        {
            ["", ""] => None,
            [certificate, key] if certificate.is_empty() || key.is_empty() => {
                return reject(format!(
                    "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {certificate}]"
                ));
            }
            [certificate, key] => Some((certificate.into(), key.into())),
        };
        let tls = Tls { dials_with, ..Tls::from_flags(flags, &PEER, data, urls)? };
        if flags.bool("peer-cert-bind-member") && tls.settings.callers.is_none() {
            return reject("--peer-cert-bind-member needs certificates of peers: set --peer-trusted-ca-file");
        }
        if let (Some(url), true) = (first_secure(urls), tls.is_empty()) {
            return reject(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                url.address
            ));
        }
        tls.check(urls)
    }

    /// Whether neither a certificate nor a key is set.
    pub fn is_empty(&self) -> bool {
        self.settings.certificate.as_os_str().is_empty() && self.settings.key.as_os_str().is_empty()
    }

    fn from_flags(
        flags: &Flags,
        names: &FlagNames,
        data: &Path,
        urls: &[Listener],
    ) -> Result<Tls, ConfigError> {
        let flag = |name: &str| format!("{}{name}", names.prefix);
        let path = |name: &str| PathBuf::from(flags.text(&flag(name)));
        let mut settings = Settings {
            endpoint: names.endpoint,
            certificate: path("cert-file"),
            key: path("key-file"),
            callers: callers(flags, names)?,
            suites: suites(flags)?,
            versions: versions(flags)?,
        };
        let given = settings.certificate.as_os_str().len() + settings.key.as_os_str().len() > 0;
        let auto = flags.bool(&flag("auto-tls"));
        let made = (auto && !given).then(|| {
            let dir = data.join(names.dir);
            (settings.certificate, settings.key) = (dir.join("cert.pem"), dir.join("key.pem"));
            // As in etcd, the flags for client certificates apply only with a certificate that was given.
            settings.callers = None;
            SelfSigned {
                hosts: urls.iter().map(host).collect(),
                years: flags.uint("self-signed-cert-validity"),
            }
        });
        if made.as_ref().is_some_and(|made| made.years == 0) {
            return reject("selfSignedCertValidity is invalid,it should be greater than 0");
        }
        Ok(Tls { settings, made, ignores_auto: auto && given, dials_with: None })
    }

    /// The checks that etcd makes when it starts to listen.
    fn check(self, urls: &[Listener]) -> Result<Tls, ConfigError> {
        if first_secure(urls).is_none() {
            return Ok(self);
        }
        let (certificate, key) = (&self.settings.certificate, &self.settings.key);
        if certificate.as_os_str().is_empty() || key.as_os_str().is_empty() {
            return reject(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                key.display(),
                certificate.display()
            ));
        }
        if self.settings.versions.1 == Version::Tls12 && !Suite::enables_tls12(&self.settings.suites) {
            return reject(
                "--cipher-suites has no supported suite for TLS 1.2, and --tls-max-version excludes TLS 1.3; add a \
                 suite with ECDHE and GCM or CHACHA20_POLY1305",
            );
        }
        Ok(self)
    }
}

fn first_secure(urls: &[Listener]) -> Option<&Listener> {
    urls.iter().find(|url| url.security != Security::Plain)
}

/// The host of a listen URL, in the form for a certificate.
fn host(listener: &Listener) -> String {
    let authority = listener.url.split_once("://").map_or("", |(_, rest)| rest);
    let host = authority.rsplit_once(':').map_or("", |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

fn callers(flags: &Flags, names: &FlagNames) -> Result<Option<ClientAuth>, ConfigError> {
    let authorities = flags.text(&format!("{}trusted-ca-file", names.prefix));
    let tell_name = flags.bool(&format!("{}client-cert-auth", names.prefix));
    let list = |name: &str| -> Vec<String> {
        let parts = flags.text(name).split(',').filter(|part| !part.is_empty());
        parts.map(str::to_owned).collect()
    };
    let (cns, hosts) = (names.allowed_names.map_or(Vec::new(), list), list(names.allowed_hosts));
    let allowed = match (cns.is_empty(), hosts.is_empty()) {
        (true, true) => AllowedNames::Anyone,
        (false, true) => AllowedNames::CommonNames(cns),
        (true, false) => AllowedNames::Hostnames(hosts),
        (false, false) => {
            let quoted = |names: &[String]| {
                let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
                names.join(" ")
            };
            return reject(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
                quoted(&cns),
                quoted(&hosts)
            ));
        }
    };
    if authorities.is_empty() && !tell_name {
        return Ok(None);
    }
    let path = |text: &str| (!text.is_empty()).then(|| PathBuf::from(text));
    Ok(Some(ClientAuth {
        authorities: path(authorities),
        revoked: path(flags.text(names.revoked)),
        allowed,
        check_address: names.endpoint == Endpoint::Peer && !flags.bool("peer-skip-client-san-verification"),
        tell_name,
    }))
}

fn versions(flags: &Flags) -> Result<(Version, Version), ConfigError> {
    let (lowest, highest) = (flags.text("tls-min-version"), flags.text("tls-max-version"));
    let read = |text: &str, default| match text {
        "" => Ok(default),
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        _ => reject(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
    };
    let versions = (read(lowest, Version::Tls12)?, read(highest, Version::Tls13)?);
    if versions.0 > versions.1 {
        return reject(format!("min version ({lowest}) is greater than max version ({highest})"));
    }
    if versions.0 == Version::Tls13 && !flags.text("cipher-suites").is_empty() {
        return reject("cipher suites cannot be configured when only TLS1.3 is enabled");
    }
    Ok(versions)
}

fn suites(flags: &Flags) -> Result<Vec<Suite>, ConfigError> {
    let names = flags.text("cipher-suites").split(',').filter(|name| !name.is_empty());
    let known = |name| match Suite::known_to_go(name) {
        Some(suite) => Ok(suite),
        None => reject(format!("unexpected TLS cipher suite {name:?}")),
    };
    names.map(known).collect()
}
