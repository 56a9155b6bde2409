//! What certificates and revocation lists say, as far as rustls does not tell: names, serial numbers, usages, dates.
//!
//! Whether a certificate is to be believed is not decided here. Bytes that are no DER are refused.

use std::net::IpAddr;

const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const LONG_TIME: u8 = 0x18;
const BMP_STRING: u8 = 0x1e;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];
const SERVER_USAGE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_USAGE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// A certificate's own words.
#[derive(Debug, Default)]
pub struct Certificate<'a> {
    /// Without leading zeros.
    pub serial: &'a [u8],
    /// The last one of the subject counts, as in Go; empty if there is none.
    pub common_name: String,
    /// The first and the last second, in Unix time.
    pub valid: (i64, i64),
    /// As `SubjectPublicKeyInfo`.
    pub public_key: &'a [u8],
    /// Names that it is good for.
    pub hosts: Vec<String>,
    /// Addresses that it is good for.
    pub addresses: Vec<IpAddr>,
    /// It may be shown by a server.
    pub is_for_servers: bool,
    /// It may be shown by a client.
    pub is_for_clients: bool,
}

/// Elements one after the other.
#[derive(Clone, Copy)]
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn peek(&self) -> Option<u8> {
        self.0.first().copied()
    }

    /// The next element: its tag, its contents, and all of it.
    fn next(&mut self) -> Option<(u8, &'a [u8], &'a [u8])> {
        let all = self.0;
        let (&[tag, first], rest) = all.split_first_chunk::<2>()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (contents, after) = rest.split_at_checked(length)?;
        self.0 = after;
        Some((tag, contents, &all[..all.len() - after.len()]))
    }

    /// The contents of the next element, which must have this tag.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next().filter(|(found, ..)| *found == tag).map(|(_, contents, _)| contents)
    }

    fn enter(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.take(tag).map(Reader)
    }

    fn skip(&mut self, tags: &[u8]) -> Option<()> {
        match self.peek() {
            Some(tag) if tags.contains(&tag) => self.next().map(|_| ()),
            _ => Some(()),
        }
    }
}

impl<'a> Certificate<'a> {
    /// Reads one in DER form, of any version.
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let mut body = Reader(der).enter(SEQUENCE)?.enter(SEQUENCE)?;
        body.skip(&[VERSION])?;
        let serial = shortest(body.take(INTEGER)?);
        let (_algorithm, _issuer) = (body.take(SEQUENCE)?, body.take(SEQUENCE)?);
        let mut valid = body.enter(SEQUENCE)?;
        let valid = (time(&mut valid)?, time(&mut valid)?);
        let common_name = common_name(body.enter(SEQUENCE)?)?;
        let (SEQUENCE, _, public_key) = body.next()? else { return None };
        let mut parsed = Certificate {
            serial,
            common_name,
            valid,
            public_key,
            is_for_servers: true,
            is_for_clients: true,
            ..Certificate::default()
        };
        while let Some((tag, contents, _)) = body.next() {
            if tag == EXTENSIONS {
                let mut extensions = Reader(contents).enter(SEQUENCE)?;
                while extensions.peek().is_some() {
                    parsed.extend(extensions.enter(SEQUENCE)?)?;
                }
            }
        }
        Some(parsed)
    }

    fn extend(&mut self, mut extension: Reader<'a>) -> Option<()> {
        let name = extension.take(OID)?;
        // Whether it is critical stands between.
        let value = std::iter::from_fn(|| extension.next()).find(|(tag, ..)| *tag == OCTETS)?.1;
        if name == ALTERNATIVE_NAMES {
            let mut names = Reader(value).enter(SEQUENCE)?;
            while let Some((tag, name, _)) = names.next() {
                match tag {
                    DNS_NAME => self.hosts.push(String::from_utf8_lossy(name).into_owned()),
                    IP_ADDRESS => self.addresses.push(address(name)?),
                    _ => {}
                }
            }
        } else if name == EXTENDED_KEY_USAGE {
            let mut usages = Reader(value).enter(SEQUENCE)?;
            let usages: Vec<&[u8]> =
                std::iter::from_fn(|| usages.next()).map(|(_, usage, _)| usage).collect();
            let is_for = |usage| usages.contains(&ANY_USAGE) || usages.contains(&usage);
            (self.is_for_servers, self.is_for_clients) = (is_for(SERVER_USAGE), is_for(CLIENT_USAGE));
        }
        Some(())
    }
}

/// What kind of key a `SubjectPublicKeyInfo` has.
pub(super) fn kind_of_key(public_key: &[u8]) -> Option<&[u8]> {
    Reader(public_key).enter(SEQUENCE)?.enter(SEQUENCE)?.take(OID)
}

/// The serial numbers of a revocation list in DER form, without leading zeros.
pub fn revoked(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut body = Reader(der).enter(SEQUENCE)?.enter(SEQUENCE)?;
    body.skip(&[INTEGER])?;
    let (_algorithm, _issuer) = (body.take(SEQUENCE)?, body.take(SEQUENCE)?);
    time(&mut body)?;
    body.skip(&[UTC_TIME, LONG_TIME])?;
    let mut serials = Vec::new();
    if body.peek() == Some(SEQUENCE) {
        let mut list = body.enter(SEQUENCE)?;
        while list.peek().is_some() {
            serials.push(shortest(list.enter(SEQUENCE)?.take(INTEGER)?));
        }
    }
    Some(serials)
}

fn shortest(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

fn common_name(mut subject: Reader<'_>) -> Option<String> {
    let mut found = String::new();
    while subject.peek().is_some() {
        let mut parts = subject.enter(SET)?;
        while parts.peek().is_some() {
            let mut part = parts.enter(SEQUENCE)?;
            let kind = part.take(OID)?;
            let (tag, text, _) = part.next()?;
            if kind == COMMON_NAME {
                found = match tag {
                    BMP_STRING => {
                        let units: Vec<u16> =
                            text.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]])).collect();
                        String::from_utf16(&units).ok()?
                    }
                    _ => String::from_utf8(text.to_vec()).ok()?,
                };
            }
        }
    }
    Some(found)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

/// `YYMMDDHHMMSSZ` with years from 1950 on, or `YYYYMMDDHHMMSSZ`, as Unix time.
fn time(reader: &mut Reader<'_>) -> Option<i64> {
    let (tag, text, _) = reader.next()?;
    let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (year, rest) = match (tag, text.len()) {
        (UTC_TIME, 12) => {
            let year: i64 = text[..2].parse().ok()?;
            (if year < 50 { 2000 + year } else { 1900 + year }, &text[2..])
        }
        (LONG_TIME, 14) => (text[..4].parse().ok()?, &text[4..]),
        _ => return None,
    };
    let part = |at: usize| rest[at..at + 2].parse::<i64>().ok();
    let (month, day) = (part(0)?, part(2)?);
    // Years begin in March here, so that a leap day is the last one.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) - 719_469
        + (153 * month + 2) / 5
        + day;
    Some(days * 86_400 + part(4)? * 3600 + part(6)? * 60 + part(8)?)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_certificate_is_read_and_no_damage_of_it_panics() {
        let mut params = CertificateParams::new(["a.example".to_owned(), "10.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "root");
        params.serial_number = Some(vec![0, 0x81, 2].into());
        (params.not_before, params.not_after) = (date_time_ymd(2024, 2, 29), date_time_ymd(2051, 1, 1));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate().unwrap();
        let der = params.self_signed(&key).unwrap().der().to_vec();
        let parsed = Certificate::parse(&der).unwrap();
        assert_eq!((parsed.serial, parsed.common_name.as_str()), (&[0x81, 2][..], "root"));
        assert_eq!(parsed.valid, (1_709_164_800, 2_556_144_000));
        assert_eq!(parsed.hosts, ["a.example"]);
        assert_eq!(parsed.addresses, [IpAddr::from([10, 0, 0, 1])]);
        assert!(parsed.is_for_servers && !parsed.is_for_clients);
        for length in 0..der.len() {
            assert!(Certificate::parse(&der[..length]).is_none());
            for byte in [0, 0x30, 0x84, 0xff] {
                let mut damaged = der.clone();
                damaged[length] = byte;
                let _ = (Certificate::parse(&damaged), revoked(&damaged));
            }
        }
    }
}
