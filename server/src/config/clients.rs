//! The flags for client listeners and request limits.

use std::collections::BTreeSet;
use std::time::Duration;

use base::threads::CoreCount;
use net::front::http::OwnNames;

use super::command_line::{Flags, redacted};
use super::flag_table::{Flag, Kind};
use super::former_flags::FormerFlag;
use super::urls::{self, Listener, Url};
use super::{ConfigError, at_least_one, nonzero, reject};
use crate::descriptors;
use crate::limits::{MAX_DEFAULT_LOOPS, MAX_LOOPS, MAX_REQUEST_BYTES, MIN_RESPONSE_MEMORY_BYTES};

const RECOMMENDED_REQUEST_BYTES: usize = 10 * 1024 * 1024;
const DEFAULT_PROGRESS: Duration = Duration::from_secs(10 * 60);
const MIN_PROGRESS: Duration = Duration::from_millis(100);

/// Settings for serving clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clients {
    /// Addresses to serve clients on.
    pub listeners: Vec<Listener>,
    /// Addresses that serve HTTP only. Where there are any, `listeners` serve gRPC only.
    pub http_listeners: Vec<Listener>,
    /// Addresses that serve metrics and health only.
    pub metrics_listeners: Vec<Listener>,
    /// The advertised client URLs.
    pub advertise_urls: Vec<String>,
    /// The maximum number of operations in a transaction.
    pub max_txn_ops: usize,
    /// The maximum request size in bytes.
    pub max_request_bytes: usize,
    /// The maximum number of streams on a connection.
    pub max_concurrent_streams: u32,
    /// The minimum time between two pings of a client.
    pub keepalive_min_time: Duration,
    /// The interval of the server's pings, if they are on.
    pub keepalive_interval: Option<Duration>,
    /// The timeout of a ping, if any.
    pub keepalive_timeout: Option<Duration>,
    /// The interval of watch progress notifications.
    pub progress_interval: Duration,
    /// Settings for plain HTTP.
    pub http: HttpOptions,
    /// The number of event loops. Each but the first has a thread only while it has connections.
    pub loops: usize,
    /// The threads that long reads may use: one for each core, or for each loop of `--loops`.
    pub(crate) read_threads: usize,
    /// Whether to serve the console below `/console/`.
    pub console: bool,
    /// The memory budget for responses, at least 16 MiB. With 0 it follows from the memory of the machine or container.
    pub response_memory_bytes: u64,
    /// Whether to count requests by prefix and by client.
    pub count_requests: bool,
}

impl Clients {
    /// All listeners that use the client TLS settings.
    pub(crate) fn all_listeners(&self) -> Vec<Listener> {
        [&self.listeners, &self.http_listeners, &self.metrics_listeners]
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    pub(super) fn from_flags(
        flags: &Flags,
        cores: CoreCount,
        warnings: &mut Vec<String>,
    ) -> Result<Clients, ConfigError> {
        // As in etcd, a configuration file that sets only one of them keeps the default of the other.
        let lacks_advertised =
            flags.is_given("listen-client-urls") && !flags.is_given("advertise-client-urls");
        if lacks_advertised && flags.file.is_none() {
            return reject("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        let listeners = urls::listeners(flags, "listen-client-urls")?;
        let http_listeners = urls::listeners(flags, "listen-client-http-urls")?;
        reject_shared_address(&listeners, &http_listeners)?;
        let advertised = urls::of_flag(flags, "advertise-client-urls")?;
        if let Some(url) = advertised.iter().find(|url| !url.is_dialable()) {
            return reject(format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host ({}))",
                flags.text("advertise-client-urls"),
                url.text
            ));
        }
        let response_memory_bytes = flags.uint("response-memory-bytes");
        if (1..MIN_RESPONSE_MEMORY_BYTES).contains(&response_memory_bytes) {
            return reject(format!(
                "--response-memory-bytes must be 0 or at least {MIN_RESPONSE_MEMORY_BYTES}"
            ));
        }
        let mut max_request_bytes = at_least_one(flags, "max-request-bytes")?;
        if max_request_bytes > MAX_REQUEST_BYTES {
            warnings.push(format!(
                "--max-request-bytes {max_request_bytes} is more than can be stored; requests over {MAX_REQUEST_BYTES} bytes are rejected"
            ));
            max_request_bytes = MAX_REQUEST_BYTES;
        }
        if max_request_bytes > RECOMMENDED_REQUEST_BYTES {
            warnings.push(format!("--max-request-bytes is over the recommended {RECOMMENDED_REQUEST_BYTES}"));
        }
        Ok(Clients {
            listeners,
            http_listeners,
            metrics_listeners: urls::listeners(flags, "listen-metrics-urls")?,
            advertise_urls: advertised.into_iter().map(|url| url.text).collect(),
            max_txn_ops: at_least_one(flags, "max-txn-ops")?,
            max_request_bytes,
            max_concurrent_streams: flags.uint("max-concurrent-streams") as u32,
            keepalive_min_time: flags.duration("grpc-keepalive-min-time"),
            keepalive_interval: nonzero(flags.duration("grpc-keepalive-interval")),
            keepalive_timeout: nonzero(flags.duration("grpc-keepalive-timeout")),
            progress_interval: match flags.duration("watch-progress-notify-interval") {
                Duration::ZERO => DEFAULT_PROGRESS,
                given => given.max(MIN_PROGRESS),
            },
            http: HttpOptions::from_flags(flags)?,
            loops: given_loops(flags)?.unwrap_or(descriptors::default_loops(cores).min(MAX_DEFAULT_LOOPS)),
            read_threads: given_loops(flags)?.unwrap_or(descriptors::default_loops(cores)),
            console: flags.bool("console"),
            response_memory_bytes,
            count_requests: flags.bool("count-requests"),
        })
    }
}

/// With separate HTTP listeners, an address cannot serve both HTTP and gRPC.
fn reject_shared_address(clients: &[Listener], http: &[Listener]) -> Result<(), ConfigError> {
    let both = http
        .iter()
        .find(|one| !one.address.is_any_port() && clients.iter().any(|other| other.address == one.address));
    match both {
        Some(listener) => reject(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {}",
            listener.url
        )),
        None => Ok(()),
    }
}

fn given_loops(flags: &Flags) -> Result<Option<usize>, ConfigError> {
    match flags.uint("loops") {
        0 => Ok(None),
        n if n <= MAX_LOOPS as u64 => Ok(Some(n as usize)),
        n => reject(format!("--loops must be at most {MAX_LOOPS} (set to {n})")),
    }
}

// The flags for plain HTTP on the client port: the gateway, CORS and the host whitelist.

/// Settings for plain HTTP on the client port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpOptions {
    /// Serve the JSON gateway.
    pub gateway: bool,
    /// The pages that have access.
    pub origins: Origins,
    /// The allowed `Host` headers of requests without TLS. Empty if all are allowed.
    pub hosts: BTreeSet<String>,
    /// The names of the advertised URLs and of the whitelist.
    pub own_names: OwnNames,
}

/// The value of `--cors`: `*`, or origins as a browser writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(BTreeSet<String>);

impl Origins {
    fn parse(list: &str) -> Result<Origins, String> {
        if list == "*" {
            return Ok(Origins([list.to_owned()].into()));
        }
        let parse = |given: &str| {
            // Unlike a member's URL, an origin may lack the port.
            let with_port = || Url::parse(&format!("{}:1", given.trim_end_matches('/')));
            Url::parse(given).or_else(|reason| with_port().map_err(|_| reason))?;
            Ok(normalize_origin(given.trim_end_matches('/')))
        };
        let given = list.split(',').map(str::trim).filter(|given| !given.is_empty());
        given.map(parse).collect::<Result<_, _>>().map(Origins)
    }

    pub(crate) fn has_all(&self) -> bool {
        self.0.contains("*")
    }

    /// Whether the flag has this origin by name.
    pub(crate) fn lists(&self, origin: &str) -> bool {
        !self.has_all() && self.0.contains(&normalize_origin(origin))
    }
}

/// In lowercase, and without the default port of its scheme.
fn normalize_origin(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

impl HttpOptions {
    pub(super) fn from_flags(flags: &Flags) -> Result<HttpOptions, ConfigError> {
        let origins =
            Origins::parse(flags.text("cors")).or_else(|reason| reject(format!("--cors: {reason}")))?;
        let list = |name| flags.text(name).split(',').map(str::trim).filter(|item| !item.is_empty());
        let allows_all = list("host-whitelist").any(|host| host == "*");
        Ok(HttpOptions {
            gateway: flags.bool("enable-grpc-gateway"),
            origins,
            hosts: list("host-whitelist").filter(|_| !allows_all).map(str::to_owned).collect(),
            own_names: OwnNames::new(list("advertise-client-urls").chain(list("host-whitelist"))),
        })
    }

    pub(crate) fn allows_host(&self, name: &str) -> bool {
        self.hosts.is_empty() || self.hosts.contains(name)
    }
}

/// The program and its arguments for `/debug/vars`, with the values that the log would show. Any word but a member's
/// flags is hidden: a program that embeds a member has its own secrets.
pub(crate) fn redacted_command_line(mut words: impl Iterator<Item = String>) -> Vec<String> {
    let find = |name: &str| -> Option<Flag> {
        let name = name.strip_prefix("--").or(name.strip_prefix('-'))?;
        let former = || FormerFlag::named(name).map(FormerFlag::as_flag);
        Flag::named(name).copied().or_else(former)
    };
    let mut shown = Vec::from_iter(words.next());
    while let Some(word) = words.next() {
        let (name, value) = word.split_once('=').map_or((&*word, None), |(name, value)| (name, Some(value)));
        match (find(name), value) {
            (None, _) => shown.push("...".to_owned()),
            (Some(flag), Some(value)) => shown.push(format!("{name}={}", redacted(&flag, value))),
            (Some(flag), None) => {
                let value = if flag.kind == Kind::Bool { None } else { words.next() };
                shown.push(word);
                shown.extend(value.map(|value| redacted(&flag, &value)));
            }
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::super::Parsed;
    use super::*;

    fn parsed(line: &[&str]) -> Result<HttpOptions, String> {
        let words = line.iter().map(|word| (*word).to_owned());
        let Parsed::Run(flags) = Flags::parse(words, []).map_err(|error| error.to_string())? else {
            panic!("unexpected --help");
        };
        HttpOptions::from_flags(&flags).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_allowed_origins_and_hosts() {
        for line in [&[][..], &["--cors=", "--host-whitelist="], &["--host-whitelist=*"]] {
            let options = parsed(line).expect("the defaults");
            assert!(options.gateway && options.allows_host("any.where"), "{line:?}");
            assert_eq!(options.origins, Origins::default(), "{line:?}");
        }
        let all = parsed(&["--cors=*"]).expect("valid").origins;
        assert!(all.has_all() && !all.lists("*"));
        let cors = "--cors=http://a:1,https://b:2, https://C:443,http://d/,http://e:443";
        let some = parsed(&[cors, "--host-whitelist=a,b", "--enable-grpc-gateway=false"]).expect("valid");
        assert!(!some.gateway && !some.origins.has_all());
        for origin in ["https://b:2", "https://c", "http://d", "http://e:443"] {
            assert!(some.origins.lists(origin), "{origin}");
        }
        for origin in ["https://b", "http://c", "http://d:1", "http://e", "null", ""] {
            assert!(!some.origins.lists(origin), "{origin}");
        }
        assert!(some.allows_host("a") && !some.allows_host("a:2379") && !some.allows_host(""));
        assert!(some.own_names.iter().eq(["a", "b", "localhost"]));
        for invalid in ["--cors=example.com", "--cors=http://a/b", "--cors=http://a:1,*", "--cors=null"] {
            assert!(parsed(&[invalid]).expect_err("no origin").contains("cors"));
        }
    }

    #[test]
    fn the_command_line_is_shown_without_secrets() {
        for (line, expected) in [
            ("graven --name a --console --data-dir=b=c", "graven --name a --console --data-dir=b=c"),
            (
                "graven --witness-password=a=b -discovery-user c:d",
                "graven --witness-password=... -discovery-user ...",
            ),
            ("graven --console --witness-password --name", "graven --console --witness-password ..."),
            (
                "graven --discovery-endpoints http://a:b@c:1",
                "graven --discovery-endpoints http://a:xxxxx@c:1",
            ),
            ("other --db-password a --token=b name", "other ... ... ... ..."),
        ] {
            assert_eq!(redacted_command_line(line.split(' ').map(str::to_owned)).join(" "), expected);
        }
    }
}
