//! The TLS flags. etcd has the same set for clients and for peers.

use std::path::{Path, PathBuf};

use net::front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Suite, Version};
use net::listen::SelfSigned;

use super::command_line::{Flags, default_of};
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
    /// The flags that restrict callers by their certificates.
    restrictions: &'static [&'static str],
    urls: &'static str,
    /// Relative to the data directory, as in etcd.
    dir: &'static str,
}

const CLIENT: FlagNames = FlagNames {
    endpoint: Endpoint::Client,
    prefix: "",
    revoked: "client-crl-file",
    allowed_names: None,
    allowed_hosts: "client-cert-allowed-hostname",
    restrictions: &["client-cert-auth", "trusted-ca-file", "client-crl-file", "client-cert-allowed-hostname"],
    urls: "listen-client-urls",
    dir: "fixtures/client",
};

const PEER: FlagNames = FlagNames {
    endpoint: Endpoint::Peer,
    prefix: "peer-",
    revoked: "peer-crl-file",
    allowed_names: Some("peer-cert-allowed-cn"),
    allowed_hosts: "peer-cert-allowed-hostname",
    restrictions: &[
        "peer-client-cert-auth",
        "peer-trusted-ca-file",
        "peer-crl-file",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
        "peer-cert-bind-member",
    ],
    urls: "listen-peer-urls",
    dir: "fixtures/peer",
};

impl Tls {
    pub(super) fn of_clients(flags: &Flags, data: &Path, clients: &Clients) -> Result<Tls, ConfigError> {
        let urls = &clients.all_listeners();
        let tls = Tls::from_flags(flags, &CLIENT, data, urls)?;
        if let (Some(url), true) = (first_secure(urls), tls.is_empty()) {
            let is_for_clients = clients.listeners.contains(url) || clients.http_listeners.contains(url);
            let (url, missing) = (&url.url, "TLS key/cert (--cert-file, --key-file) must be provided");
            return reject(if is_for_clients {
                format!("{missing} for client url {url} with HTTPS scheme")
            } else {
                format!("client {missing} for metrics secure url {url}")
            });
        }
        // A CA may be meant for the metrics alone, but a demand for the certificates of clients is not.
        let of_clients = [&clients.listeners[..], &clients.http_listeners].concat();
        tls.require_effect(flags, &CLIENT, if flags.bool("client-cert-auth") { &of_clients } else { urls })?;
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
        if let (Some(url), true) = (first_secure(urls), tls.is_empty()) {
            return reject(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                url.address
            ));
        }
        tls.require_effect(flags, &PEER, urls)?;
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

    /// Fails where etcd would drop a restriction, and admit everybody.
    fn require_effect(&self, flags: &Flags, names: &FlagNames, urls: &[Listener]) -> Result<(), ConfigError> {
        let given = names.restrictions.iter().filter(|flag| flags.text(flag) != default_of(flag));
        let given = given.map(|flag| flags.name_of(flag)).collect::<Vec<_>>().join(", ");
        let name = |flag: &str| flags.name_of(&format!("{}{flag}", names.prefix));
        let why = if given.is_empty() {
            return Ok(());
        } else if self.settings.callers.is_none() {
            format!(", because callers need no certificate: set {}", name("trusted-ca-file"))
        } else if self.made.is_some() {
            let [auto, certificate, key] = ["auto-tls", "cert-file", "key-file"].map(name);
            format!(" beside a self-signed certificate: replace {auto} by {certificate} and {key}")
        } else if first_secure(urls).is_none() {
            let urls = flags.name_of(names.urls);
            format!(", because no URL of {urls} uses TLS: listen on an https URL, or remove the restriction")
        } else if self.settings.callers.as_ref().is_some_and(|callers| callers.authorities.is_none()) {
            let ca = name("trusted-ca-file");
            format!(
                " on callers with a certificate from any of the system's CAs: name those to trust with {ca}"
            )
        } else {
            return Ok(());
        };
        reject(format!("{given} would have no effect{why}"))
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
    let authorities = flags.path(&format!("{}trusted-ca-file", names.prefix));
    let tell_name = flags.bool(&format!("{}client-cert-auth", names.prefix));
    let list = |name: &str| {
        let parts = flags.text(name).split(',').filter(|part| !part.is_empty());
        let list: Vec<String> = parts.map(str::to_owned).collect();
        if list.is_empty() && !flags.text(name).is_empty() {
            let name = flags.name_of(name);
            return reject(format!(
                "{name} lists no name, so it would allow every name: name one, or remove it"
            ));
        }
        Ok(list)
    };
    let (cns, hosts) = (names.allowed_names.map_or(Ok(Vec::new()), list)?, list(names.allowed_hosts)?);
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
    if authorities.is_none() && !tell_name {
        return Ok(None);
    }
    Ok(Some(ClientAuth {
        authorities,
        revoked: flags.path(names.revoked),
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
