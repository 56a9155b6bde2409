//! The flags for plain HTTP on the client port: the gateway, CORS and the host whitelist.

use std::collections::BTreeSet;

use net::front::http::OwnNames;

use super::command_line::{Flags, redacted};
use super::flag_table::{Flag, Kind};
use super::former_flags::FormerFlag;
use super::urls::Url;
use super::{ConfigError, reject};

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
