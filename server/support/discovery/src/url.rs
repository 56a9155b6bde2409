//! URLs of members, `scheme://host:port`, refused in etcd's words.

use std::net::IpAddr;
use std::path::PathBuf;

/// A URL that a member listens at or advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// As etcd writes it, which goes into the ids of members.
    pub text: String,
    /// Whether its scheme asks for TLS.
    pub is_secure: bool,
    /// Where it leads.
    pub location: Location,
}

/// Where a URL leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Over the network.
    Host {
        /// Without brackets; may be empty.
        name: String,
        /// Digits, of any number.
        port: String,
    },
    /// To a unix socket.
    Socket(PathBuf),
}

impl Url {
    /// Reads one, or says why etcd takes none such.
    pub fn parse(given: &str) -> Result<Url, String> {
        Url::read(given).map_err(|reason| without_passwords(&reason))
    }

    fn read(given: &str) -> Result<Url, String> {
        if given.contains(|c: char| c.is_ascii_control()) {
            return Err(format!("parse {given:?}: net/url: invalid control character in URL"));
        }
        if has_no_scheme(given) {
            return Err(format!("parse {given:?}: first path segment in URL cannot contain colon"));
        }
        let unknown = || Err(format!("URL scheme must be http, https, unix, or unixs: {given}"));
        let Some((scheme, rest)) = given.split_once(':') else { return unknown() };
        let scheme = scheme.to_ascii_lowercase();
        let is_secure = match scheme.as_str() {
            "http" | "unix" => false,
            "https" | "unixs" => true,
            _ => return unknown(),
        };
        if scheme.starts_with("unix") {
            // A host before the path is a part of it, as in etcd.
            let path = rest.strip_prefix("//").unwrap_or(rest);
            if path.is_empty() || !rest.starts_with('/') {
                return Err(format!("URL names no socket: {given}"));
            }
            let location = Location::Socket(path.into());
            return Ok(Url { text: format!("{scheme}:{rest}"), is_secure, location });
        }
        let authority = rest.strip_prefix("//").unwrap_or_default().trim_end_matches('/');
        let (authority, path) = authority.split_once('/').map_or((authority, None), |(a, p)| (a, Some(p)));
        let Some((host, port)) = split_host_port(authority) else {
            return Err(format!("URL address does not have the form \"host:port\": {given}"));
        };
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(format!("parse {given:?}: invalid port {:?} after host", format!(":{port}")));
        }
        if path.is_some() {
            return Err(format!("URL must not contain a path: {given}"));
        }
        let location = Location::Host { name: host.to_owned(), port: port.to_owned() };
        Ok(Url { text: format!("{scheme}://{authority}"), is_secure, location })
    }

    /// Its host, if that is an address.
    pub fn ip(&self) -> Option<IpAddr> {
        match &self.location {
            Location::Host { name, .. } => name.parse().ok(),
            Location::Socket(_) => None,
        }
    }

    /// Whether others can be told to connect there: at a host, or on this machine.
    pub fn names_a_place(&self) -> bool {
        !matches!(&self.location, Location::Host { name, .. } if name.is_empty())
    }
}

/// A text with URLs, for the log: what stands between a user's name and the host is nobody's business.
pub fn without_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shown += "://";
        match part.rsplit_once('@').and_then(|(user, rest)| Some((user.split_once(':')?.0, rest))) {
            Some((user, rest)) => shown.extend([user, ":xxxxx@", rest]),
            None => shown += part,
        }
    }
    shown
}

/// Whether what stands before the first colon can't be a scheme, as in `127.0.0.1:2379`.
fn has_no_scheme(given: &str) -> bool {
    let segment = given.split('/').next().unwrap_or_default();
    let Some((scheme, _)) = segment.split_once(':') else { return false };
    let mut letters = scheme.bytes();
    !letters.next().is_some_and(|first| first.is_ascii_alphabetic())
        || letters.any(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(&byte))
}

/// As Go splits them: an IPv6 address stands in brackets, and only there may be colons.
fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    let (host, port) = authority.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(host) => Some((host.strip_suffix(']')?, port)),
        None => (!host.contains([':', '[', ']'])).then_some((host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        for (text, shown) in [
            ("http://h:1", "http://h:1"),
            ("http://a@h:1", "http://a@h:1"),
            ("x http://a:b@h:1/c,https://d:e@f@g:2 y", "x http://a:xxxxx@h:1/c,https://d:xxxxx@g:2 y"),
            ("http://a:b/c@h:1", "http://a:xxxxx@h:1"),
        ] {
            assert_eq!(without_passwords(text), shown);
        }
        assert!(!Url::parse("http://a:secret@h:1").unwrap_err().contains("secret"));
    }
}
