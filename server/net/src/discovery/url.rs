//! Member URLs of the form `scheme://host:port`, with etcd's error texts.

use std::net::IpAddr;
use std::path::PathBuf;

use base::text::redact_passwords;

/// A URL that a member listens on or advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// The URL in etcd's normal form, from which member ids are computed.
    pub text: String,
    /// Whether the scheme requires TLS.
    pub is_secure: bool,
    /// The host or socket.
    pub location: Location,
}

/// The host or socket of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A TCP address.
    Host {
        /// Without brackets; may be empty.
        name: String,
        /// Digits only. The range is not checked.
        port: String,
    },
    /// The path of a Unix socket.
    Socket(PathBuf),
}

impl Url {
    /// Parses a URL by etcd's rules. Passwords are redacted in the error.
    pub fn parse(given: &str) -> Result<Url, String> {
        Url::read(given).map_err(|reason| redact_passwords(&reason))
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
            // As in etcd, a host before the path is part of the path.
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

    /// The host, if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        match &self.location {
            Location::Host { name, .. } => name.parse().ok(),
            Location::Socket(_) => None,
        }
    }

    /// Whether the URL has a host or a socket path, so that it can be advertised.
    pub fn is_dialable(&self) -> bool {
        !matches!(&self.location, Location::Host { name, .. } if name.is_empty())
    }
}

/// Whether the text before the first colon is not a valid scheme, as in `127.0.0.1:2379`.
fn has_no_scheme(given: &str) -> bool {
    let segment = given.split('/').next().unwrap_or_default();
    let Some((scheme, _)) = segment.split_once(':') else { return false };
    let mut letters = scheme.bytes();
    !letters.next().is_some_and(|first| first.is_ascii_alphabetic())
        || letters.any(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(&byte))
}

/// Like Go's `net.SplitHostPort`: a host may contain colons only inside brackets.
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
    fn redacts_passwords() {
        for (text, redacted) in [
            ("http://h:1", "http://h:1"),
            ("http://a@h:1", "http://a@h:1"),
            ("x http://a:b@h:1/c,https://d:e@f@g:2 y", "x http://a:xxxxx@h:1/c,https://d:xxxxx@g:2 y"),
            ("http://a:b/c@h:1", "http://a:xxxxx@h:1"),
        ] {
            assert_eq!(redact_passwords(text), redacted);
        }
        assert!(!Url::parse("http://a:secret@h:1").unwrap_err().contains("secret"));
    }
}
