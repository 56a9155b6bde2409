//! Converts between JSON and protobuf, as Go's protojson does in etcd's gateway.
//!
//! The conversion is driven by `api::schema`, which is generated from the `.proto` files. Bytes go directly from one
//! form to the other, without a message struct in between.
//!
//! ```text
//!   {"key":"Zm9v","limit":"2"}  --scan--> complete value --read--> 0a 03 66 6f 6f 18 02
//!   0a 03 66 6f 6f 18 02                                 --write-> {"key":"Zm9v","limit":"2"}
//! ```
//!
//! Transactions can nest thousands of levels deep, so none of the three steps is recursive.

#[cfg(test)]
mod random_tests;
mod read;
mod scan;
mod tokens;
mod write;

use bytes::{Buf, Bytes, BytesMut};
pub use read::read;
pub use write::{PieceWriter, append_text, escape_for_html, write};

/// Splits a stream of bytes into JSON values.
#[derive(Default)]
pub struct Values {
    scan: scan::Scan,
    scanned: usize,
}

impl Values {
    /// Removes the next value from `input` if it is complete. `all` means that the input has ended. An error goes to
    /// the client and ends the stream.
    pub fn next(&mut self, input: &mut BytesMut, all: bool) -> Result<Option<Bytes>, String> {
        let end = match self.scan.feed(&input[self.scanned..])? {
            Some(end) => self.scanned + end,
            None if all && self.scan.may_end() => input.len(),
            None if all && input.iter().all(u8::is_ascii_whitespace) => {
                input.clear();
                return Ok(None);
            }
            None if all => return Err("unexpected EOF".into()),
            None => {
                self.scanned = input.len();
                return Ok(None);
            }
        };
        *self = Values::default();
        let mut value = input.split_to(end);
        // protojson counts lines and columns from the start of the value.
        let blank = value.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        value.advance(blank);
        Ok(Some(value.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_follow_each_other() {
        let mut input = BytesMut::from(&b" {\"a\":1}\n[2] 3 {"[..]);
        let mut values = Values::default();
        let mut next =
            |input: &mut BytesMut, all| values.next(input, all).map(|value| value.map(|v| v.to_vec()));
        assert_eq!(next(&mut input, false), Ok(Some(b"{\"a\":1}".to_vec())));
        assert_eq!(next(&mut input, false), Ok(Some(b"[2]".to_vec())));
        assert_eq!(next(&mut input, false), Ok(Some(b"3".to_vec())));
        assert_eq!(next(&mut input, false), Ok(None));
        assert_eq!(next(&mut input, true), Err("unexpected EOF".to_owned()));
        let mut blank = BytesMut::from(&b" \n"[..]);
        assert_eq!(Values::default().next(&mut blank, true), Ok(None));
    }
}
