//! The flags by which a member without a log finds its cluster. This file sends no requests. An error in the member
//! list is deferred until the list is needed: as in etcd, a member that has a log ignores these flags.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use net::discovery;

use super::command_line::{Flags, default_of};
use super::urls::Url;
use super::{ConfigError, reject};

/// Bootstrap settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// Where the member list comes from.
    pub source: MemberSource,
    /// Whether the member joins an existing cluster.
    pub joins: bool,
    /// The cluster token, an input to the ids of a new cluster.
    pub token: String,
}

/// The source of the initial member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberSource {
    /// `--initial-cluster`.
    Listed(Result<InitialCluster, ConfigError>),
    /// DNS SRV records.
    Dns {
        /// The domain to query.
        domain: String,
        /// The suffix of the service names, or empty.
        cluster: String,
        /// Replaces the system's name server.
        name_server: Option<SocketAddr>,
    },
    /// etcd v3 discovery, through another cluster.
    Service(Box<discovery::Service>),
}

/// The initial members by name, before they have ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster(pub Vec<InitialMember>);

/// One initial member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// Its name.
    pub name: String,
    /// Its peer URLs, sorted.
    pub peer_urls: Vec<String>,
}

impl Bootstrap {
    pub(super) fn from_flags(flags: &Flags, peer_urls: &[String]) -> Result<Bootstrap, ConfigError> {
        let has = |name: &str| flags.is_given(name) && !flags.text(name).is_empty();
        if ["initial-cluster", "discovery-srv", "discovery-endpoints"]
            .into_iter()
            .filter(|name| has(name))
            .count()
            > 1
        {
            return reject(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
            );
        }
        if has("discovery-token") != has("discovery-endpoints") {
            return reject("both --discovery-token and --discovery-endpoints must be set");
        }
        let name_server = name_server(flags.text("discovery-srv-resolver"))?;
        let source = if has("discovery-endpoints") {
            MemberSource::Service(Box::new(service(flags)?))
        } else if has("discovery-srv") {
            let [domain, cluster] =
                ["discovery-srv", "discovery-srv-name"].map(|name| flags.text(name).to_owned());
            MemberSource::Dns { domain, cluster, name_server }
        } else if flags.is_given("initial-cluster") {
            MemberSource::Listed(InitialCluster::parse(flags.text("initial-cluster")))
        } else if has("discovery-srv-name") {
            // The user forgot the domain, and did not intend a single-member cluster.
            MemberSource::Listed(Ok(InitialCluster(Vec::new())))
        } else {
            // For an empty name etcd uses the default name here, and then fails to find it.
            let name = if has("name") { flags.text("name") } else { default_of("name") };
            MemberSource::Listed(Ok(InitialCluster::of_one(name, peer_urls)))
        };
        let token =
            flags.text(if has("discovery-token") { "discovery-token" } else { "initial-cluster-token" });
        Ok(Bootstrap {
            source,
            joins: flags.text("initial-cluster-state") == "existing",
            token: token.to_owned(),
        })
    }
}

impl InitialCluster {
    /// Parses `name=url,name=url2`. A repeated name collects its URLs.
    pub(crate) fn parse(text: &str) -> Result<InitialCluster, ConfigError> {
        let mut members: Vec<InitialMember> = Vec::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            let url = match Url::parse(url.trim()) {
                Ok(url) => url.text,
                Err(reason) => return reject(format!("error setting up initial cluster: {reason}")),
            };
            match members.iter_mut().find(|member| member.name == name) {
                Some(known) => known.peer_urls.push(url),
                None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![url] }),
            }
        }
        members.iter_mut().for_each(|member| member.peer_urls.sort());
        Ok(InitialCluster(members))
    }

    pub(crate) fn of_one(name: &str, peer_urls: &[String]) -> InitialCluster {
        InitialCluster(vec![InitialMember { name: name.to_owned(), peer_urls: peer_urls.to_vec() }])
    }

    pub(crate) fn urls_of_others(&self, name: &str) -> Vec<String> {
        let others = self.0.iter().filter(|member| member.name != name);
        others.flat_map(|member| member.peer_urls.clone()).collect()
    }

    /// Each URL must appear only once.
    pub(crate) fn has_duplicate_url(&self) -> bool {
        let mut seen = BTreeSet::new();
        !self.0.iter().flat_map(|member| &member.peer_urls).all(|url| seen.insert(url))
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs =
            self.0.iter().flat_map(|one| one.peer_urls.iter().map(|url| format!("{}={url}", one.name)));
        let mut pairs: Vec<_> = pairs.collect();
        pairs.sort();
        f.write_str(&pairs.join(","))
    }
}

fn name_server(text: &str) -> Result<Option<SocketAddr>, ConfigError> {
    match text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53))) {
        Ok(address) => Ok(Some(address)),
        Err(_) if text.is_empty() => Ok(None),
        Err(_) => reject(format!("--discovery-srv-resolver must be IP or IP:PORT (set to {text:?})")),
    }
}

fn service(flags: &Flags) -> Result<discovery::Service, ConfigError> {
    let endpoints: Vec<_> =
        flags.text("discovery-endpoints").split(',').map(|one| one.trim().to_owned()).collect();
    if endpoints.iter().any(String::is_empty) {
        return reject("--discovery-endpoints must not contain empty endpoints");
    }
    let (user, password) = match (flags.text("discovery-user"), flags.text("discovery-password")) {
        (both, "") => both.split_once(':').unwrap_or((both, "")),
        apart => apart,
    };
    Ok(discovery::Service {
        token: flags.text("discovery-token").to_owned(),
        endpoints,
        dial_timeout: flags.duration("discovery-dial-timeout"),
        request_timeout: flags.duration("discovery-request-timeout"),
        keepalive_time: flags.duration("discovery-keepalive-time"),
        keepalive_timeout: flags.duration("discovery-keepalive-timeout"),
        insecure_transport: flags.bool("discovery-insecure-transport"),
        skip_verify: flags.bool("discovery-insecure-skip-tls-verify"),
        cacert: flags.path("discovery-cacert"),
        cert: flags.path("discovery-cert"),
        key: flags.path("discovery-key"),
        login: (!user.is_empty())
            .then(|| discovery::Credentials { user: user.to_owned(), password: password.to_owned() }),
    })
}
