//! Parses a certificate by the rules of Go's `crypto/x509`: both reject the same encodings and ignore the same fields.

mod extensions;

use std::net::IpAddr;

pub(crate) use extensions::{AlternativeNames, Extensions, IpRange, NameConstraints, Subtrees};

use crate::tls::der::{Der, INTEGER, SEQUENCE, constructed, is_negative, primitive, without_leading_zeros};
use crate::tls::error_text::Rejection;
use crate::tls::signature::{Algorithm, PublicKey};
use crate::tls::x509::Attributes;

/// A well-formed certificate. That says nothing about who has issued it: see [`TrustAnchors`](crate::tls::TrustAnchors).
#[derive(Debug)]
pub struct ParsedCertificate<'a> {
    pub(crate) der: &'a [u8],
    /// 1, 2 or 3.
    pub(crate) version: i64,
    serial: &'a [u8],
    /// Names are compared in their encoded form.
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
    common_name: String,
    /// The first and the last valid second, in Unix time.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    pub(crate) public_key_info: &'a [u8],
    pub(crate) public_key: PublicKey<'a>,
    pub(crate) extensions: Extensions<'a>,
    /// The bytes that `signature` covers.
    pub(crate) signed: &'a [u8],
    /// The error says why the algorithm is not accepted. That matters only if the signature has to be verified.
    pub(crate) signature_algorithm: Result<Algorithm, String>,
    pub(crate) signature: &'a [u8],
}

impl<'a> ParsedCertificate<'a> {
    /// Parses a DER certificate of any version.
    ///
    /// # Errors
    /// If Go's `x509.ParseCertificate` rejects it.
    pub fn parse(der: &'a [u8]) -> Result<ParsedCertificate<'a>, Rejection> {
        parse(der).map_err(|why| Rejection::new(format!("x509: {why}")))
    }

    /// The serial number, without leading zeros.
    pub fn serial(&self) -> &'a [u8] {
        self.serial
    }

    /// The subject's last common name. Empty if there is none.
    pub fn common_name(&self) -> &str {
        &self.common_name
    }

    /// The DNS names among the subject alternative names.
    pub fn hosts(&self) -> &[&'a str] {
        &self.extensions.names.hosts
    }

    /// The IP addresses among the subject alternative names.
    pub fn addresses(&self) -> &[IpAddr] {
        &self.extensions.names.addresses
    }

    /// Identifies the certificate in a message.
    pub(crate) fn label(&self) -> String {
        match self.common_name.as_str() {
            "" => {
                self.serial.iter().fold("with serial 0x".to_owned(), |text, byte| format!("{text}{byte:02x}"))
            }
            name => format!("{name:?}"),
        }
    }
}

fn parse(der: &[u8]) -> Result<ParsedCertificate<'_>, String> {
    let mut input = Der(der);
    let mut outer = input.enter(SEQUENCE).ok_or("malformed certificate")?;
    let signed = outer.element(SEQUENCE).ok_or("malformed tbs certificate")?;
    let mut fields = Der(signed.contents);
    let version = version(&mut fields).ok_or("invalid version")?;
    let serial = fields.big_integer(INTEGER).ok_or("malformed serial number")?;
    if is_negative(serial) {
        return Err("negative serial number".into());
    }
    let algorithm = fields.element(SEQUENCE).ok_or("malformed signature algorithm identifier")?.encoding;
    if outer.element(SEQUENCE).ok_or("malformed algorithm identifier")?.encoding != algorithm {
        return Err("inner and outer signature algorithm identifiers don't match".into());
    }
    let (oid, parameters) = Der(algorithm).algorithm().ok_or("malformed signature algorithm identifier")?;
    let (issuer, _) = name(&mut fields).ok_or("invalid RDNSequence in the issuer")?;
    let validity = fields.enter(SEQUENCE).and_then(|mut times| Some((times.time()?, times.time()?)));
    let (not_before, not_after) = validity.ok_or("malformed validity")?;
    let (subject, attributes) = name(&mut fields).ok_or("invalid RDNSequence in the subject")?;
    let public_key_info = fields.element(SEQUENCE).ok_or("malformed spki")?.encoding;
    let certificate = ParsedCertificate {
        der,
        version,
        serial: without_leading_zeros(serial),
        issuer,
        subject,
        common_name: attributes.common_name(),
        not_before,
        not_after,
        public_key_info,
        public_key: PublicKey::parse(public_key_info)?,
        extensions: Extensions::parse(extension_list(version, fields).ok_or("malformed extensions")?)?,
        signed: signed.encoding,
        signature_algorithm: Algorithm::identify(oid, parameters),
        signature: outer.bit_string().ok_or("malformed signature")?.as_bytes().unwrap_or_default(),
    };
    if input.is_empty() { Ok(certificate) } else { Err("trailing data".into()) }
}

fn version(fields: &mut Der<'_>) -> Option<i64> {
    let Some(mut field) = fields.optional(constructed(0), Der::enter)? else { return Some(1) };
    field
        .integer(INTEGER)
        .filter(|encoded| (0..3).contains(encoded) && field.is_empty())
        .map(|encoded| encoded + 1)
}

fn name<'a>(fields: &mut Der<'a>) -> Option<(&'a [u8], Attributes<'a>)> {
    let encoding = fields.element(SEQUENCE)?.encoding;
    Some((encoding, Attributes::parse(encoding).filter(Attributes::are_valid)?))
}

/// Reads the fields after the public key. Extensions count only in version 3.
fn extension_list(version: i64, mut fields: Der<'_>) -> Option<Der<'_>> {
    if version >= 2 {
        let _issuer_id = fields.optional(primitive(1), Der::contents)?;
        let _subject_id = fields.optional(primitive(2), Der::contents)?;
    }
    match version == 3 && fields.is_next(constructed(3)) {
        true => fields.enter(constructed(3))?.enter(SEQUENCE),
        false => Some(Der(&[])),
    }
}

/// With more names, a message gives only their number.
const MAX_LISTED_NAMES: usize = 99;

/// Matches a host against a certificate's alternative names, as Go's `VerifyHostname` does.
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
