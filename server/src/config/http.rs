//! The flags for plain HTTP on the client port: the gateway, CORS and the host whitelist.

use std::collections::BTreeSet;

use super::command_line::Flags;
use super::urls::Url;
use super::{ConfigError, reject};

/// Settings for plain HTTP on the client port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpOptions {
    /// Serve the JSON gateway.
    pub gateway: bool,
    /// The allowed CORS origins.
    pub origins: AllowList,
    /// The allowed `Host` headers of requests without TLS.
    pub hosts: AllowList,
}

/// A list of allowed names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(BTreeSet<String>);

impl AllowList {
    /// Whether every name is allowed.
    pub fn allows_all(&self) -> bool {
        self.0.is_empty() || self.0.contains("*")
    }

    /// Whether this name is allowed.
    pub fn allows(&self, name: &str) -> bool {
        self.allows_all() || self.0.contains(name)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl HttpOptions {
    pub(super) fn from_flags(flags: &Flags) -> Result<HttpOptions, ConfigError> {
        let list = flags.text("cors");
        let mut origins = BTreeSet::new();
        if !matches!(list, "" | "*") {
            for given in list.split(',').map(str::trim) {
                match Url::parse(given) {
                    Ok(url) => _ = origins.insert(url.text),
                    Err(reason) => return reject(format!("--cors: {reason}")),
                }
            }
        }
        Ok(HttpOptions {
            gateway: flags.bool("enable-grpc-gateway"),
            origins: AllowList(origins),
            hosts: AllowList(flags.text("host-whitelist").split(',').map(str::to_owned).collect()),
        })
    }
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
        let all = parsed(&[]).expect("defaults");
        assert!(all.gateway && all.origins.allows_all() && all.hosts.allows("any.where"));
        let some =
            parsed(&["--cors=http://a:1,https://b:2", "--host-whitelist=a,b", "--enable-grpc-gateway=false"]);
        let some = some.expect("valid");
        assert!(!some.gateway && !some.origins.allows_all());
        assert!(some.origins.allows("https://b:2") && !some.origins.allows("https://b"));
        assert!(some.hosts.allows("a") && !some.hosts.allows("a:2379") && !some.hosts.allows(""));
        assert!(parsed(&["--cors=example.com"]).expect_err("no URL").contains("cors"));
    }
}
