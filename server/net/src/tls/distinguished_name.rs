//! The subject and issuer names of certificates.

use x509_cert::der::oid::db::rfc4519;

use crate::tls::der::{Der, Element, SEQUENCE, SET};

const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// The attributes of a name, each with its OID and its value.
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
