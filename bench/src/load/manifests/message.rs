//! Builds a message in protobuf's wire format, field by field.

use std::fmt::Display;
use std::io::Write;

use prost::encoding::encode_varint;

/// A writer of protobuf fields.
pub(super) struct Message<'a>(pub(super) &'a mut Vec<u8>);

impl Message<'_> {
    pub(super) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends text without a tag.
    pub(super) fn print(&mut self, text: impl Display) -> &mut Self {
        write!(self.0, "{text}").expect("a Vec accepts all bytes");
        self
    }

    fn varint(&mut self, value: u64) -> &mut Self {
        encode_varint(value, self.0);
        self
    }

    pub(super) fn number(&mut self, field: u64, value: u64) -> &mut Self {
        self.varint(field << 3).varint(value)
    }

    pub(super) fn nested(&mut self, field: u64, write: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.varint(field << 3 | 2).raw(&[0]).0.len();
        write(self);
        let mut length = self.0.len() - start;
        for at in start - 1.. {
            if length < 0x80 {
                self.0[at] = length as u8;
                break;
            }
            self.0.insert(at, length as u8 | 0x80);
            length >>= 7;
        }
        self
    }

    pub(super) fn text(&mut self, field: u64, text: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.print(text);
        })
    }

    /// A message of two strings, such as an entry of a map.
    pub(super) fn pair(&mut self, field: u64, first: impl Display, second: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.text(1, first).text(2, second);
        })
    }

    /// An entry of a map of resource quantities.
    pub(super) fn quantity(&mut self, field: u64, name: &str, amount: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.text(1, name).nested(2, |out| {
                out.text(1, amount);
            });
        })
    }

    pub(super) fn time(&mut self, field: u64, seconds: u64) -> &mut Self {
        self.nested(field, |out| {
            out.number(1, seconds).number(2, 0);
        })
    }
}
