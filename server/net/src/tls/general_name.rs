//! The kinds of names in alternative names and name constraints, and the syntax that Go requires of each.

use std::net::{IpAddr, Ipv6Addr};

use crate::tls::der::primitive;

pub(crate) const EMAIL_ADDRESS: u8 = primitive(1);
pub(crate) const DNS_NAME: u8 = primitive(2);
pub(crate) const URI: u8 = primitive(6);
pub(crate) const IP_ADDRESS: u8 = primitive(7);

pub(crate) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub(crate) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether the name is empty, or consists of labels of visible ASCII characters.
pub(crate) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// Like `is_domain`, with an optional leading dot.
pub(crate) fn is_domain_constraint(name: &str) -> bool {
    name != "." && is_domain(name.strip_prefix('.').unwrap_or(name))
}

/// An email address (RFC 2821, section 4.1.2).
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Mailbox {
    /// Without quotes and backslashes.
    local_part: String,
    /// In lower case.
    pub(crate) domain: String,
}

impl Mailbox {
    /// `address` is ASCII.
    pub(crate) fn parse(address: &str) -> Option<Mailbox> {
        let (local_part, domain) = match address.strip_prefix('"') {
            Some(quoted) => split_quoted(quoted)?,
            None => split_unquoted(address)?,
        };
        is_domain(domain).then(|| Mailbox { local_part, domain: domain.to_ascii_lowercase() })
    }
}

fn split_quoted(address: &str) -> Option<(String, &str)> {
    let (mut local_part, mut rest) = (String::new(), address.chars());
    loop {
        let character = match rest.next()? {
            '"' => return Some((local_part, rest.as_str().strip_prefix('@')?)),
            '\\' => rest.next()?,
            '\t' => return None,
            other => other,
        };
        local_part.push(Some(character).filter(|character| !"\0\n\r".contains(*character))?);
    }
}

fn split_unquoted(address: &str) -> Option<(String, &str)> {
    let (mut local_part, mut rest) = (String::new(), address.chars());
    loop {
        local_part.push(match rest.next()? {
            '@' => return (!local_part.split('.').any(str::is_empty)).then_some((local_part, rest.as_str())),
            '\\' => rest.next()?,
            other if other.is_ascii_alphanumeric() || "!#$%&'*+-./=?^_`{|}~".contains(other) => other,
            _ => return None,
        });
    }
}

/// A URI that Go's `net/url` accepts.
#[derive(Debug)]
pub(crate) struct Uri<'a> {
    pub(crate) text: &'a str,
    /// With the port. Empty if the URI has no authority.
    host: String,
}

impl<'a> Uri<'a> {
    /// `text` is ASCII.
    pub(crate) fn parse(text: &'a str) -> Option<Uri<'a>> {
        let (uri, fragment) = text.split_once('#').unwrap_or((text, ""));
        if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
            return None;
        }
        let uri = uri.split_once('?').map_or(uri, |(before, _query)| before);
        let (scheme, rest) = uri.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", uri));
        if !scheme.is_empty() && !rest.starts_with('/') {
            return Some(Uri { text, host: String::new() });
        }
        if rest.split('/').next()?.contains(':') {
            return None;
        }
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_once('/').unwrap_or((rest, "")),
            None => ("", rest),
        };
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let is_user = user.chars().all(|c| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c));
        let is_valid = is_user && has_valid_escapes(user) && has_valid_escapes(path) && is_host(scheme, host);
        is_valid.then(|| Uri { text, host: host.replace("%25", "%") })
    }

    /// The name that constraints apply to. `None` if the URI has no host, or an IP address as its host.
    pub(crate) fn domain(&self) -> Option<&str> {
        let domain = match self.host.split_once(':') {
            Some(_) if self.host.contains(']') || self.host.matches(':').count() > 1 => return None,
            Some((domain, _port)) => domain,
            None if self.host.is_empty() => return None,
            None => &self.host,
        };
        (domain.parse::<IpAddr>().is_err() && is_domain(domain)).then_some(domain)
    }
}

fn is_scheme(scheme: &str) -> bool {
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn has_valid_escapes(text: &str) -> bool {
    let starts_with_hex_byte = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(starts_with_hex_byte)
}

fn is_host(scheme: &str, host: &str) -> bool {
    let port = if let Some(bracketed) = host.strip_prefix('[') {
        let Some((address, port)) = bracketed.rsplit_once(']') else { return false };
        let (address, zone) = address.split_once("%25").map_or((address, None), |(a, zone)| (a, Some(zone)));
        if address.parse::<Ipv6Addr>().is_err() || zone == Some("") {
            return false;
        }
        port
    } else {
        // Other schemes list several hosts, each with a port.
        let is_http = ["http", "https"].iter().any(|http| scheme.eq_ignore_ascii_case(http));
        let colon = if is_http { host.find(':') } else { host.rfind(':') };
        colon.map_or("", |colon| &host[colon..])
    };
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    // Any other escape is invalid in a host, or stands for a byte that is not ASCII.
    let characters = host.strip_prefix('[').unwrap_or(host).replace("%25", "-");
    (port.is_empty() || port.strip_prefix(':').is_some_and(is_port))
        && characters.chars().all(|c| c.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:]<>\"".contains(c))
        && is_domain(host)
}
