//! A cursor over DER elements, on top of the `der` crate that `x509-cert` exports.
//!
//! The certificate types of `x509-cert` reject input that Go accepts (serial numbers over 21 bytes, dates before 1970,
//! long OIDs) and accept input that Go rejects. So callers walk the structures, and `der` decodes lengths and values.

use time::{Date, Month};
use x509_cert::der::asn1::{BitStringRef, IntRef};
use x509_cert::der::{Decode, Header, Length, Reader, SliceReader, Tag};

// Tags are bytes, because `der::Tag` has no variant for some string types.
pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// The encoding of NULL.
pub(crate) const NULL: &[u8] = &[5, 0];

/// The tag `[number]` of a primitive element.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of a constructed element.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    pub(crate) contents: &'a [u8],
    /// With the tag and the length.
    pub(crate) encoding: &'a [u8],
}

impl<'a> Element<'a> {
    /// Returns `None` if bytes follow the element.
    pub(crate) fn whole(der: &'a [u8]) -> Option<Element<'a>> {
        Der(der).any().filter(|element| element.encoding.len() == der.len())
    }

    /// The contents, if the element has this tag.
    pub(crate) fn of(self, tag: u8) -> Option<&'a [u8]> {
        (self.tag == tag).then_some(self.contents)
    }

    /// The elements of a SEQUENCE.
    pub(crate) fn fields(self) -> Option<Vec<Element<'a>>> {
        Der(self.of(SEQUENCE)?).list(Der::any)
    }
}

/// The bytes that have not been read yet. Every method returns `None` if they are malformed or have another tag.
#[derive(Clone, Copy)]
pub(crate) struct Der<'a>(pub(crate) &'a [u8]);

impl<'a> Der<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_next(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    pub(crate) fn any(&mut self) -> Option<Element<'a>> {
        let mut reader = SliceReader::new(self.0).ok()?;
        // No tag in a certificate has more than one byte.
        let tag = reader.read_byte().ok().filter(|tag| tag & 0x1f != 0x1f)?;
        let length = Length::decode(&mut reader).ok()?;
        let contents = reader.read_slice(length).ok()?;
        let encoding;
        (encoding, self.0) = self.0.split_at_checked(reader.position().try_into().ok()?)?;
        Some(Element { tag, contents, encoding })
    }

    pub(crate) fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        self.any().filter(|element| element.tag == tag)
    }

    pub(crate) fn contents(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.element(tag)?.contents)
    }

    pub(crate) fn enter(&mut self, tag: u8) -> Option<Der<'a>> {
        self.contents(tag).map(Der)
    }

    /// Reads with `read` if the next element has this tag. Returns `Some(None)` if it has another one.
    pub(crate) fn optional<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Der<'a>, u8) -> Option<T>,
    ) -> Option<Option<T>> {
        if self.is_next(tag) { read(self, tag).map(Some) } else { Some(None) }
    }

    /// Reads all remaining elements with `read`, which must consume at least one byte.
    pub(crate) fn list<T>(mut self, mut read: impl FnMut(&mut Der<'a>) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.is_empty()).then(|| read(&mut self))).collect()
    }

    /// Reads a boolean that is false if it is absent.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        let read = |der: &mut Der<'a>, tag| bool::from_der(der.element(tag)?.encoding).ok();
        Some(self.optional(BOOLEAN, read)?.unwrap_or(false))
    }

    /// Reads an integer of any size, in two's complement.
    pub(crate) fn big_integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        let contents = self.contents(tag)?;
        let header = Header::new(Tag::Integer, contents.len().try_into().ok()?);
        let mut reader = SliceReader::new(contents).ok()?;
        <IntRef<'_> as x509_cert::der::DecodeValue<'_>>::decode_value(&mut reader, header).ok()?;
        Some(contents)
    }

    pub(crate) fn integer(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.big_integer(tag).filter(|bytes| bytes.len() <= 8)?;
        let sign = if is_negative(bytes) { -1 } else { 0 };
        Some(bytes.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
    }

    /// Reads an integer above zero, and returns it without a leading zero.
    pub(crate) fn positive_integer(&mut self) -> Option<&'a [u8]> {
        let bytes = self.big_integer(INTEGER).filter(|bytes| !is_negative(bytes))?;
        Some(without_leading_zeros(bytes)).filter(|bytes| !bytes.is_empty())
    }

    pub(crate) fn bit_string(&mut self) -> Option<BitStringRef<'a>> {
        let bits = BitStringRef::from_der(self.element(BIT_STRING)?.encoding).ok()?;
        let padding = bits.raw_bytes().last().map_or(0, |last| last & ((1 << bits.unused_bits()) - 1));
        (padding == 0).then_some(bits)
    }

    /// Reads an OID whose components have any size.
    pub(crate) fn big_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.contents(OID)?;
        (*oid.last()? < 0x80 && components(oid).all(|component| component[0] != 0x80)).then_some(oid)
    }

    /// Reads an OID whose components have at most 31 bits.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let fits = |component: &[u8]| component.len() < 5 || component.len() == 5 && component[0] < 0x88;
        self.big_oid().filter(|oid| components(oid).all(fits))
    }

    /// Reads an `AlgorithmIdentifier` as its OID and its encoded parameters, which are empty if there are none.
    pub(crate) fn algorithm(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let mut fields = self.enter(SEQUENCE)?;
        let oid = fields.oid()?;
        Some((oid, if fields.is_empty() { &[] } else { fields.any()?.encoding }))
    }

    /// Reads a time as Unix seconds.
    pub(crate) fn time(&mut self) -> Option<i64> {
        self.time_up_to(59)
    }

    /// Like `time`, and accepts a leap second, which Go rejects.
    pub(crate) fn time_with_leap_second(&mut self) -> Option<i64> {
        self.time_up_to(60)
    }

    /// Reads `YYMMDDHHMM[SS]` (1950 to 2049) or `YYYYMMDDHHMMSS`, followed by `Z` or an offset such as `+0100`.
    fn time_up_to(&mut self, max_second: u8) -> Option<i64> {
        let Element { tag, contents, .. } = self.any()?;
        let (digits, zone) = contents.split_at(contents.iter().position(|byte| !byte.is_ascii_digit())?);
        let (century, [year, month, day, hour, minute, second]) = match (tag, &digit_pairs(digits)?[..]) {
            (UTC_TIME, &[y, m, d, h, min]) => (19 + u8::from(y < 50), [y, m, d, h, min, 0]),
            (UTC_TIME, &[y, m, d, h, min, s]) => (19 + u8::from(y < 50), [y, m, d, h, min, s]),
            (GENERALIZED_TIME, &[c, y, m, d, h, min, s]) => (c, [y, m, d, h, min, s]),
            _ => return None,
        };
        let year = i32::from(century) * 100 + i32::from(year);
        let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
        let minute = date.with_hms(hour, minute, 0).ok().filter(|_| second <= max_second)?;
        Some(minute.assume_utc().unix_timestamp() + i64::from(second) - zone_offset_seconds(zone)?)
    }
}

pub(crate) fn is_negative(integer: &[u8]) -> bool {
    integer.first().is_some_and(|byte| *byte >= 0x80)
}

pub(crate) fn without_leading_zeros(integer: &[u8]) -> &[u8] {
    &integer[integer.iter().take_while(|byte| **byte == 0).count()..]
}

/// Formats an OID that `Der::oid` has read, such as `2.5.29.17`.
pub(crate) fn oid_text(oid: &[u8]) -> String {
    let number =
        |component: &[u8]| component.iter().fold(0u64, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
    let mut numbers = components(oid).map(number);
    let both = numbers.next().unwrap_or_default();
    let first = (both / 40).min(2);
    numbers.fold(format!("{first}.{}", both - 40 * first), |text, number| format!("{text}.{number}"))
}

fn components(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

fn digit_pairs(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, rest) = digits.as_chunks();
    let is_valid = rest.is_empty() && digits.iter().all(u8::is_ascii_digit);
    is_valid.then(|| pairs.iter().map(|[tens, ones]| (tens - b'0') * 10 + (ones - b'0')).collect())
}

fn zone_offset_seconds(zone: &[u8]) -> Option<i64> {
    let (sign, digits) = match zone {
        b"Z" => return Some(0),
        [b'+', digits @ ..] => (1, digits),
        [b'-', digits @ ..] => (-1, digits),
        _ => return None,
    };
    match digit_pairs(digits)?[..] {
        // Go accepts only `Z` for UTC.
        [0, 0] => None,
        [hours @ 0..=24, minutes @ 0..60] => Some(sign * (i64::from(hours) * 60 + i64::from(minutes)) * 60),
        _ => None,
    }
}
