//! Matches a host against a certificate's alternative names, as Go's `VerifyHostname` does.

use std::net::IpAddr;

use super::ParsedCertificate;
use crate::tls::rejection::Rejection;

/// With more names, a message gives only their number.
const MAX_LISTED_NAMES: usize = 99;

impl ParsedCertificate<'_> {
    /// Checks that the certificate is valid for a host name or an IP address, which may be in brackets. A wildcard
    /// stands for exactly the first label. The common name never counts.
    ///
    /// # Errors
    /// If no alternative name matches.
    pub fn verify_hostname(&self, host: &str) -> Result<(), Rejection> {
        let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let why = if let Ok(address) = unbracketed.parse::<IpAddr>() {
            if self.addresses().iter().any(|own| own.to_canonical() == address.to_canonical()) {
                return Ok(());
            }
            let valid: Vec<String> =
                self.addresses().iter().map(|own| own.to_canonical().to_string()).collect();
            mismatch_text(&valid, "IP SANs", unbracketed).unwrap_or_else(|| {
                format!(
                    "cannot validate certificate for {unbracketed} because it doesn't contain any IP SANs"
                )
            })
        } else if self.hosts().iter().any(|pattern| matches(pattern, host)) {
            return Ok(());
        } else if self.extensions.names.encoding.is_none() && matches(self.common_name(), host) {
            "certificate relies on legacy Common Name field, use SANs instead".to_owned()
        } else {
            mismatch_text(self.hosts(), "names", host).unwrap_or_else(|| {
                format!("certificate is not valid for any names, but wanted to match {host}")
            })
        };
        Err(Rejection::new(format!("x509: {why}")))
    }
}

fn mismatch_text(valid: &[impl std::borrow::Borrow<str>], kind: &str, host: &str) -> Option<String> {
    match valid.len() {
        0 => None,
        1..=MAX_LISTED_NAMES => Some(format!("certificate is valid for {}, not {host}", valid.join(", "))),
        count => Some(format!("certificate is valid for {count} {kind}, but none matched {host}")),
    }
}

/// If either is not a well-formed name, they must be equal but for case.
fn matches(pattern: &str, host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host);
    let wildcard_parent = pattern.strip_prefix("*.");
    if !is_hostname(name) || !is_hostname(wildcard_parent.unwrap_or(pattern)) {
        return !name.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match wildcard_parent {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

fn is_hostname(name: &str) -> bool {
    name.split('.').all(|label| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
    })
}
