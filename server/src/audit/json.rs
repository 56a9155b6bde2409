//! Appends JSON fields. Usual ones need neither an allocation nor `core::fmt`.

use std::net::SocketAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};

/// Each field begins with a comma.
#[derive(Default)]
pub(super) struct Json(pub(super) Vec<u8>);

impl Json {
    #[inline]
    pub(super) fn raw(&mut self, text: impl AsRef<[u8]>) -> &mut Json {
        self.0.extend_from_slice(text.as_ref());
        self
    }

    /// In decimal, padded with zeros to `width`.
    pub(super) fn digits(&mut self, mut number: u64, width: usize) -> &mut Json {
        let (mut digits, mut start) = ([b'0'; 20], 20);
        while number > 0 {
            start -= 1;
            digits[start] += (number % 10) as u8;
            number /= 10;
        }
        self.raw(&digits[start.min(20 - width)..])
    }

    /// Omits 0.
    #[inline]
    pub(super) fn number(&mut self, name: &str, number: u64) -> &mut Json {
        if number == 0 { self } else { self.raw(",\"").raw(name).raw("\":").digits(number, 1) }
    }

    /// The ID of a lease or a member, as etcdctl prints it. Omits 0.
    pub(super) fn id(&mut self, name: &str, id: u64) -> &mut Json {
        let digit = |at: usize| b"0123456789abcdef"[(id >> (60 - 4 * at)) as usize & 15];
        self.text(name, &std::array::from_fn::<u8, 16, _>(digit)[id.leading_zeros() as usize / 4..])
    }

    pub(super) fn remote(&mut self, address: SocketAddr) -> &mut Json {
        let SocketAddr::V4(address) = address else { return self.text("remote", address.to_string()) };
        self.raw(",\"remote\":\"");
        for (octet, separator) in address.ip().octets().into_iter().zip(*b"...:") {
            self.digits(octet.into(), 1).raw([separator]);
        }
        self.digits(address.port().into(), 1).raw("\"")
    }

    /// Omits an empty text. Invalid UTF-8 goes into the field `NAME_base64`.
    #[inline]
    pub(super) fn text(&mut self, name: &str, text: impl AsRef<[u8]>) -> &mut Json {
        if text.as_ref().is_empty() { self } else { self.raw(",\"").raw(name).value(text.as_ref()) }
    }

    fn value(&mut self, bytes: &[u8]) -> &mut Json {
        let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\';
        if bytes.iter().all(|byte| is_plain(*byte)) {
            return self.raw("\":\"").raw(bytes).raw("\"");
        }
        let Ok(text) = str::from_utf8(bytes) else {
            return self.raw("_base64\":\"").raw(BASE64_STANDARD.encode(bytes)).raw("\"");
        };
        self.raw("\":\"");
        // Unicode has further line breaks and terminal controls, so all of it is escaped.
        for unit in text.encode_utf16() {
            let digit = |shift: u16| b"0123456789abcdef"[usize::from((unit >> shift) & 15)];
            match u8::try_from(unit) {
                Ok(byte) if is_plain(byte) => self.raw([byte]),
                _ => self.raw("\\u").raw([12, 8, 4, 0].map(digit)),
            };
        }
        self.raw("\"")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn fields_are_printable_ascii_and_decode_to_their_input() {
        let text: String = ('\0'..'\u{100}').chain(['\u{2028}', '\u{202e}', '\u{1f600}']).collect();
        for remote in ["10.0.200.1:80", "[::1]:65535"] {
            let mut line = Json::default();
            line.raw("{\"padded\":\"").digits(70, 6).raw("\"").remote(remote.parse().unwrap());
            line.text("a", &text).text("b", b"\xff\n").number("c", u64::MAX).id("d", 0xa0f).id("e", u64::MAX);
            line.text("none", "").number("none", 0).id("none", 0).raw("}");
            assert!(line.0.iter().all(|byte| matches!(byte, b' '..=b'~')));
            let expected = json!({
                "padded": "000070", "remote": remote, "a": text, "b_base64": "/wo=", "c": u64::MAX, "d": "a0f",
                "e": "ffffffffffffffff",
            });
            assert_eq!(serde_json::from_slice::<Value>(&line.0).unwrap(), expected);
        }
    }
}
