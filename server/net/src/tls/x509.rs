//! Reads some fields of certificates and revocation lists, and tolerates faults in the others. It verifies nothing.
//!
//! This is for the files that a program presents itself. The other side's certificates are `ParsedCertificate`s.

use std::net::IpAddr;

use x509_cert::der::oid::db::{rfc4519, rfc5280};

use crate::tls::der::{
    Der, Element, GENERALIZED_TIME, INTEGER, OCTET_STRING, OID, SEQUENCE, SET, UTC_TIME, constructed,
    without_leading_zeros,
};
use crate::tls::general_name::{DNS_NAME, IP_ADDRESS, ip_address};

/// The fields of an X.509 certificate.
#[derive(Debug, Default)]
pub struct Certificate<'a> {
    /// The serial number, without leading zeros.
    pub serial: &'a [u8],
    /// The subject's last common name, as in Go. Empty if there is none.
    pub common_name: String,
    /// The first and the last second of the validity period, in Unix time.
    pub valid: (i64, i64),
    /// The encoded `SubjectPublicKeyInfo`.
    pub public_key: &'a [u8],
    /// The DNS names among the subject alternative names.
    pub hosts: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// Whether the extended key usage allows server authentication.
    pub is_for_servers: bool,
    /// Whether the extended key usage allows client authentication.
    pub is_for_clients: bool,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate of any version.
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let mut body = signed_body(der)?;
        let _version = body.optional(constructed(0), Der::contents)?;
        let serial = without_leading_zeros(body.contents(INTEGER)?);
        let (_algorithm, _issuer) = (body.contents(SEQUENCE)?, body.contents(SEQUENCE)?);
        let mut validity = body.enter(SEQUENCE)?;
        let mut parsed = Certificate {
            serial,
            valid: (validity.time_with_leap_second()?, validity.time_with_leap_second()?),
            common_name: Attributes::parse(body.element(SEQUENCE)?.encoding)?.common_name(),
            public_key: body.element(SEQUENCE)?.encoding,
            is_for_servers: true,
            is_for_clients: true,
            ..Certificate::default()
        };
        for field in body.list(Der::any)?.iter().filter(|field| field.tag == constructed(3)) {
            Der(field.contents).enter(SEQUENCE)?.list(|list| parsed.add_extension(list.enter(SEQUENCE)?))?;
        }
        Some(parsed)
    }

    fn add_extension(&mut self, mut extension: Der<'a>) -> Option<()> {
        let id = extension.contents(OID)?;
        // Skips the optional `critical` flag.
        let mut value =
            Der(extension.list(Der::any)?.iter().find(|field| field.tag == OCTET_STRING)?.contents);
        if id == rfc5280::ID_CE_SUBJECT_ALT_NAME.as_bytes() {
            for name in value.enter(SEQUENCE)?.list(Der::any)? {
                match name.tag {
                    DNS_NAME => self.hosts.push(String::from_utf8_lossy(name.contents).into_owned()),
                    IP_ADDRESS => self.addresses.push(ip_address(name.contents)?),
                    _ => {}
                }
            }
        } else if id == rfc5280::ID_CE_EXT_KEY_USAGE.as_bytes() {
            let usages = value.enter(SEQUENCE)?.list(|usages| usages.contents(OID))?;
            let allows_any = usages.contains(&rfc5280::ANY_EXTENDED_KEY_USAGE.as_bytes());
            self.is_for_servers = allows_any || usages.contains(&rfc5280::ID_KP_SERVER_AUTH.as_bytes());
            self.is_for_clients = allows_any || usages.contains(&rfc5280::ID_KP_CLIENT_AUTH.as_bytes());
        }
        Some(())
    }
}

pub(super) fn key_algorithm(public_key: &[u8]) -> Option<&[u8]> {
    Der(public_key).enter(SEQUENCE)?.enter(SEQUENCE)?.contents(OID)
}

/// The serial numbers in a DER revocation list, without leading zeros.
pub fn revoked_serials(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut body = signed_body(der)?;
    let _version = body.optional(INTEGER, Der::contents)?;
    let (_algorithm, _issuer) = (body.contents(SEQUENCE)?, body.contents(SEQUENCE)?);
    let _this_update = body.time_with_leap_second()?;
    let _next_update =
        (body.optional(UTC_TIME, Der::contents)?, body.optional(GENERALIZED_TIME, Der::contents)?);
    let entries = body.optional(SEQUENCE, Der::enter)?.unwrap_or(Der(&[]));
    entries.list(|entries| entries.enter(SEQUENCE)?.contents(INTEGER).map(without_leading_zeros))
}

/// The fields that the signature of a certificate or revocation list covers.
fn signed_body(der: &[u8]) -> Option<Der<'_>> {
    Der(der).enter(SEQUENCE)?.enter(SEQUENCE)
}

const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// The attributes of a subject's or an issuer's name, each with its OID and its value.
pub(crate) struct Attributes<'a>(Vec<(&'a [u8], Element<'a>)>);

impl<'a> Attributes<'a> {
    pub(crate) fn parse(name: &'a [u8]) -> Option<Attributes<'a>> {
        let sets = Der(name).enter(SEQUENCE)?.list(|sets| {
            sets.enter(SET)?.list(|set| {
                let mut attribute = set.enter(SEQUENCE)?;
                Some((attribute.oid()?, attribute.any()?))
            })
        })?;
        Some(Attributes(sets.concat()))
    }

    /// Whether every value is a valid string of a type that Go knows.
    pub(crate) fn are_valid(&self) -> bool {
        self.0.iter().all(|(_, value)| text(*value).is_some())
    }

    /// The last common name, as in Go. Empty if there is none.
    pub(crate) fn common_name(&self) -> String {
        let found = self.0.iter().rfind(|(oid, _)| *oid == rfc4519::COMMON_NAME.as_bytes());
        let decode =
            |value| text(value).unwrap_or_else(|| String::from_utf8_lossy(value.contents).into_owned());
        found.map(|(_, value)| decode(*value)).unwrap_or_default()
    }
}

fn text(Element { tag, contents, .. }: Element<'_>) -> Option<String> {
    let latin1_if = |is_allowed: fn(u8) -> bool| {
        contents.iter().map(|byte| is_allowed(*byte).then_some(char::from(*byte))).collect()
    };
    match tag {
        UTF8_STRING => String::from_utf8(contents.to_vec()).ok(),
        NUMERIC_STRING => latin1_if(|byte| byte.is_ascii_digit() || byte == b' '),
        PRINTABLE_STRING => {
            latin1_if(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(&byte))
        }
        TELETEX_STRING => latin1_if(|_| true),
        IA5_STRING => latin1_if(|byte| byte.is_ascii()),
        BMP_STRING => {
            let (units, []) = contents.strip_suffix(&[0, 0]).unwrap_or(contents).as_chunks() else {
                return None;
            };
            let character = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe | 0xffff => None,
                unit => char::from_u32(unit.into()),
            };
            units.iter().map(character).collect()
        }
        _ => None,
    }
}
