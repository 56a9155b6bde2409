//! Parses a certificate by the rules of Go's `crypto/x509`: both reject the same encodings and ignore the same fields.

mod extensions;
mod hostname;

use std::net::IpAddr;

pub(crate) use extensions::{AlternativeNames, Extensions, IpRange, NameConstraints, Subtrees};

use crate::tls::der::{Der, INTEGER, SEQUENCE, constructed, is_negative, primitive, without_leading_zeros};
use crate::tls::distinguished_name::Attributes;
use crate::tls::rejection::Rejection;
use crate::tls::signature::{Algorithm, PublicKey};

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
