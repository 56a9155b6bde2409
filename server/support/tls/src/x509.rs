//! Reads the fields of certificates and revocation lists that rustls does not expose. Nothing is verified here.
//!
//! This walks the structures with the `der` reader of `x509-cert`, because that crate's own types reject input that must
//! be accepted: serial numbers over 21 bytes, dates before 1970, UniversalString names, very long OIDs, version 1 CRLs.

use std::net::IpAddr;

use time::{Date, Month};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::db::{rfc4519, rfc5280};
use x509_cert::der::{Decode, Length, Reader, SliceReader, Tag, TagNumber, Tagged};

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
const DNS_NAME: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(2) };
const IP_ADDRESS: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(7) };
/// A raw tag byte: see `common_name`.
const BMP_STRING: u8 = 0x1e;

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
        skip_optional(&mut body, VERSION)?;
        let serial = serial_number(&mut body)?;
        let (_algorithm, _issuer) = (value(&mut body, Tag::Sequence)?, value(&mut body, Tag::Sequence)?);
        let mut validity = enter(&mut body, Tag::Sequence)?;
        let mut parsed = Certificate {
            serial,
            valid: (unix_time(&mut validity)?, unix_time(&mut validity)?),
            common_name: common_name(enter(&mut body, Tag::Sequence)?)?,
            public_key: is_next(&body, Tag::Sequence).then(|| body.tlv_bytes().ok())??,
            is_for_servers: true,
            is_for_clients: true,
            ..Certificate::default()
        };
        for field in elements(body)?.filter(|field| field.tag() == EXTENSIONS) {
            let mut extensions = sequence(field.value())?;
            while !extensions.is_finished() {
                parsed.add_extension(enter(&mut extensions, Tag::Sequence)?)?;
            }
        }
        Some(parsed)
    }

    fn add_extension(&mut self, mut extension: SliceReader<'a>) -> Option<()> {
        let id = value(&mut extension, Tag::ObjectIdentifier)?;
        // Skips the optional `critical` flag.
        let contents = elements(extension)?.find(|field| field.tag() == Tag::OctetString)?.value();
        if id == rfc5280::ID_CE_SUBJECT_ALT_NAME.as_bytes() {
            for name in elements(sequence(contents)?)? {
                match name.tag() {
                    DNS_NAME => self.hosts.push(String::from_utf8_lossy(name.value()).into_owned()),
                    IP_ADDRESS => self.addresses.push(ip_address(name.value())?),
                    _ => {}
                }
            }
        } else if id == rfc5280::ID_CE_EXT_KEY_USAGE.as_bytes() {
            let usages: Vec<&[u8]> = elements(sequence(contents)?)?.map(AnyRef::value).collect();
            let allows_any = usages.contains(&rfc5280::ANY_EXTENDED_KEY_USAGE.as_bytes());
            self.is_for_servers = allows_any || usages.contains(&rfc5280::ID_KP_SERVER_AUTH.as_bytes());
            self.is_for_clients = allows_any || usages.contains(&rfc5280::ID_KP_CLIENT_AUTH.as_bytes());
        }
        Some(())
    }
}

pub(super) fn key_algorithm(public_key: &[u8]) -> Option<&[u8]> {
    value(&mut enter(&mut sequence(public_key)?, Tag::Sequence)?, Tag::ObjectIdentifier)
}

/// The serial numbers in a DER revocation list, without leading zeros.
pub fn revoked_serials(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut body = signed_body(der)?;
    skip_optional(&mut body, Tag::Integer)?;
    let (_algorithm, _issuer) = (value(&mut body, Tag::Sequence)?, value(&mut body, Tag::Sequence)?);
    let _this_update = unix_time(&mut body)?;
    skip_optional(&mut body, Tag::UtcTime)?;
    skip_optional(&mut body, Tag::GeneralizedTime)?;
    let mut serials = Vec::new();
    if is_next(&body, Tag::Sequence) {
        let mut entries = enter(&mut body, Tag::Sequence)?;
        while !entries.is_finished() {
            serials.push(serial_number(&mut enter(&mut entries, Tag::Sequence)?)?);
        }
    }
    Some(serials)
}

fn serial_number<'a>(reader: &mut SliceReader<'a>) -> Option<&'a [u8]> {
    let number = value(reader, Tag::Integer)?;
    Some(&number[number.iter().take_while(|byte| **byte == 0).count()..])
}

fn common_name(mut subject: SliceReader<'_>) -> Option<String> {
    let mut name = String::new();
    while !subject.is_finished() {
        let mut attributes = enter(&mut subject, Tag::Set)?;
        while !attributes.is_finished() {
            let mut attribute = enter(&mut attributes, Tag::Sequence)?;
            let id = value(&mut attribute, Tag::ObjectIdentifier)?;
            // The tag is read as a byte, because `Tag` has no variant for some string types.
            let (tag, length) = (attribute.read_byte().ok()?, Length::decode(&mut attribute).ok()?);
            let text = attribute.read_slice(length).ok()?;
            if id == rfc4519::COMMON_NAME.as_bytes() {
                name = if tag == BMP_STRING {
                    let units = text.as_chunks().0.iter().map(|&unit| u16::from_be_bytes(unit));
                    char::decode_utf16(units).collect::<Result<_, _>>().ok()?
                } else {
                    String::from_utf8(text.to_vec()).ok()?
                };
            }
        }
    }
    Some(name)
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Reads `YYMMDDHHMMSSZ` (1950 to 2049) or `YYYYMMDDHHMMSSZ`.
fn unix_time(reader: &mut SliceReader<'_>) -> Option<i64> {
    let field = AnyRef::decode(reader).ok()?;
    let digits = field.value().strip_suffix(b"Z").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let pairs: Vec<u8> =
        digits.as_chunks().0.iter().map(|[tens, ones]| (tens - b'0') * 10 + ones - b'0').collect();
    let century = match (field.tag(), digits.len()) {
        (Tag::UtcTime, 12) if pairs[0] < 50 => 20,
        (Tag::UtcTime, 12) => 19,
        (Tag::GeneralizedTime, 14) => pairs[0],
        _ => return None,
    };
    let &[year, month, day, hour, minute, second] = pairs.last_chunk()?;
    let year = i32::from(century) * 100 + i32::from(year);
    let first_day = Date::from_calendar_date(year, Month::try_from(month).ok()?, 1).ok()?;
    // Added without a range check, so that a leap second is accepted.
    let [day, hour, minute, second] = [day, hour, minute, second].map(i64::from);
    Some(
        first_day.midnight().assume_utc().unix_timestamp()
            + (((day - 1) * 24 + hour) * 60 + minute) * 60
            + second,
    )
}

/// The fields that the signature of a certificate or revocation list covers.
fn signed_body(der: &[u8]) -> Option<SliceReader<'_>> {
    enter(&mut sequence(der)?, Tag::Sequence)
}

fn sequence(der: &[u8]) -> Option<SliceReader<'_>> {
    enter(&mut SliceReader::new(der).ok()?, Tag::Sequence)
}

fn enter<'a>(reader: &mut SliceReader<'a>, tag: Tag) -> Option<SliceReader<'a>> {
    SliceReader::new(value(reader, tag)?).ok()
}

/// The contents of the next element, which must have this tag.
fn value<'a>(reader: &mut SliceReader<'a>, tag: Tag) -> Option<&'a [u8]> {
    AnyRef::decode(reader).ok().filter(|element| element.tag() == tag).map(AnyRef::value)
}

fn is_next(reader: &SliceReader<'_>, tag: Tag) -> bool {
    Tag::peek(reader) == Ok(tag)
}

fn skip_optional(reader: &mut SliceReader<'_>, tag: Tag) -> Option<()> {
    if is_next(reader, tag) { value(reader, tag).map(drop) } else { Some(()) }
}

/// The remaining elements. Fails on a malformed one, because skipping it could hide a restriction.
fn elements(mut reader: SliceReader<'_>) -> Option<std::vec::IntoIter<AnyRef<'_>>> {
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(elements.into_iter())
}
