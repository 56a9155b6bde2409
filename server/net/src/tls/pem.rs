//! Reads PEM text by the rules of Go's `encoding/pem`, and explains the parts that it skips.
//!
//! Go skips a malformed block and any text between blocks. Unlike Go, this reader also accepts a byte order mark at the
//! start and a carriage return alone as a line end.

use std::io::ErrorKind;
use std::path::Path;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Reads a PEM file.
///
/// # Errors
/// If the read fails. The text is Go's.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    match std::fs::read(path) {
        // Remove a byte order mark, which would hide the first block.
        Ok(text) => Ok(text.strip_prefix(BYTE_ORDER_MARK).map(<[u8]>::to_vec).unwrap_or(text)),
        Err(error) => {
            let (call, why) = match error.kind() {
                ErrorKind::NotFound => ("open", "no such file or directory".to_owned()),
                ErrorKind::PermissionDenied => ("open", "permission denied".to_owned()),
                ErrorKind::IsADirectory => ("read", "is a directory".to_owned()),
                _ => ("open", error.to_string()),
            };
            Err(format!("{call} {}: {why}", path.display()))
        }
    }
}

pub(crate) struct Block {
    /// The number of the BEGIN line, from 1.
    pub(crate) line: usize,
    pub(crate) label: String,
    pub(crate) is_encrypted: bool,
    pub(crate) der: Vec<u8>,
}

/// The contents of a PEM file.
#[derive(Default)]
pub(crate) struct Pem {
    pub(crate) blocks: Vec<Block>,
    /// For each malformed block, its line and the reason.
    pub(crate) malformed: Vec<String>,
    /// What the file contains instead of PEM, if that is recognized.
    other_format: Option<&'static str>,
}

/// A block whose END line has not been read yet.
struct OpenBlock<'a> {
    line: usize,
    label: &'a str,
    body: Vec<&'a str>,
}

impl Pem {
    pub(crate) fn parse(bytes: &[u8]) -> Pem {
        let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        let mut pem = Pem::default();
        let mut open: Option<OpenBlock<'_>> = None;
        for (line, content) in (1..).zip(text.split(['\n', '\r'])) {
            let content = content.trim_end_matches([' ', '\t']);
            if let Some(rest) = content.strip_prefix(BEGIN) {
                pem.skip_unfinished(open.take());
                match rest.strip_suffix(DASHES).filter(|label| !label.contains(DASHES)) {
                    Some(label) => open = Some(OpenBlock { line, label, body: Vec::new() }),
                    None => pem.skip(line, "the BEGIN line must end after its dashes; add line breaks"),
                }
            } else if let Some(rest) = content.strip_prefix(END)
                && let Some(block) = open.take()
            {
                match block.finish(rest) {
                    Ok(block) => pem.blocks.push(block),
                    Err(why) => pem.skip(line, why),
                }
            } else if let Some(block) = &mut open {
                block.body.push(content);
            } else if content.contains(BEGIN) && !content.trim_start().starts_with('#') {
                pem.skip(line, "BEGIN must be at the start of a line; remove the characters before it");
            }
        }
        pem.skip_unfinished(open);
        pem.other_format = pem.blocks.is_empty().then(|| other_format(bytes)).flatten();
        pem
    }

    fn skip(&mut self, line: usize, why: &str) {
        self.malformed.push(format!("line {line}: {why}"));
    }

    fn skip_unfinished(&mut self, block: Option<OpenBlock<'_>>) {
        if let Some(block) = block {
            self.skip(block.line, "this block has no END line; the file may be truncated");
        }
    }

    pub(crate) fn labels(&self) -> Vec<&str> {
        self.blocks.iter().map(|block| block.label.as_str()).collect()
    }

    /// Appends the likely cause to a message that says that a block is missing.
    pub(crate) fn explain(&self, message: &str) -> String {
        let pkcs7 = self.labels().contains(&"PKCS7").then_some(PKCS7);
        match self.other_format.or(self.malformed.first().map(String::as_str)).or(pkcs7) {
            Some(cause) => format!("{message}: {cause}"),
            None => message.to_owned(),
        }
    }
}

impl OpenBlock<'_> {
    /// `end` is the END line after its first word.
    fn finish(self, end: &str) -> Result<Block, &'static str> {
        match end.strip_prefix(self.label).and_then(|rest| rest.strip_prefix(DASHES)) {
            Some("") => {}
            Some(_) => return Err("text follows the END line on the same line; add a line break"),
            None => return Err("the END line does not match the BEGIN line"),
        }
        let (headers, data) =
            self.body.split_at(self.body.iter().take_while(|line| line.contains(':')).count());
        let data = data.concat().replace([' ', '\t'], "");
        let der = BASE64.decode(data).map_err(|_| "the block that ends here is not valid base64")?;
        let is_encrypted = self.label.starts_with("ENCRYPTED ")
            || headers.iter().any(|header| header.ends_with(",ENCRYPTED"));
        Ok(Block { line: self.line, label: self.label.to_owned(), is_encrypted, der })
    }
}

const PKCS7: &str = "the file is a PKCS #7 bundle; convert it with `openssl pkcs7 -print_certs`";

fn other_format(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] => "the file is a Java keystore; export its contents as PEM",
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=0x7f, 0, 1..=0x7f, 0, ..]
        | [0, 1..=0x7f, 0, 1..=0x7f, ..] => "the file is in UTF-16; save it as ASCII or UTF-8",
        // A SEQUENCE that starts with version 3.
        [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => {
            "the file is a PKCS #12 archive; convert it with `openssl pkcs12 -nodes`"
        }
        [0x30, 0x81..=0x83, ..] | [0x30, _, 0x02 | 0x30, ..] if !bytes.is_ascii() => {
            "the file is in DER form; convert it with `openssl x509 -inform der` or `openssl pkey -inform der`"
        }
        // `-----BEGIN` in base64, as in a Kubernetes secret or a kubeconfig.
        _ if bytes.starts_with(b"LS0tLS1CRUdJT") => "the whole file is in base64; decode it with `base64 -d`",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN A-----\nAQID\nBA==\n-----END A-----\n";

    #[test]
    fn reads_blocks_as_tools_and_editors_write_them() {
        for text in [
            BLOCK.to_owned(),
            BLOCK.trim_end().to_owned(),
            BLOCK.replace('\n', "\r\n"),
            BLOCK.replace('\n', "\r"),
            BLOCK.replace('\n', " \t\n"),
            BLOCK.replace('\n', "\n\n"),
            BLOCK.replace("AQID", "  AQ ID"),
            BLOCK.replace("AQID", "Comment: by hand\n\nAQID"),
            format!("\u{feff}{BLOCK}"),
            format!("Bag Attributes\n    friendlyName: caf\u{e9}\n{BLOCK}the end"),
            format!("# -----BEGIN A-----\n# AQID\n# -----END A-----\n{BLOCK}"),
        ] {
            let pem = Pem::parse(text.as_bytes());
            assert_eq!((pem.labels(), pem.malformed.len()), (vec!["A"], 0), "{text:?}");
            assert_eq!(pem.blocks[0].der, [1, 2, 3, 4], "{text:?}");
        }
    }

    #[test]
    fn skips_a_malformed_block_and_names_its_line() {
        for (text, expected) in [
            ("-----BEGIN A-----\nAQID\n".to_owned(), "line 1: this block has no END line"),
            (BLOCK.replace("END A", "END B"), "line 4: the END line does not match"),
            (BLOCK.replace("==", ""), "line 4: the block that ends here is not valid base64"),
            (BLOCK.trim_end().to_owned() + BLOCK, "line 4: text follows the END line"),
            (format!("  {BLOCK}"), "line 1: BEGIN must be at the start of a line"),
            (BLOCK.replace('\n', " ") + "\n", "line 1: the BEGIN line must end after its dashes"),
        ] {
            let pem = Pem::parse((text.clone() + &BLOCK.replace(" A-", " Z-")).as_bytes());
            assert_eq!(pem.labels(), ["Z"], "{text:?}");
            assert!(matches!(&pem.malformed[..], [why] if why.starts_with(expected)), "{:?}", pem.malformed);
        }
    }

    #[test]
    fn names_other_formats() {
        let utf16: Vec<u8> = BLOCK.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, expected) in [
            (&utf16[..], "UTF-16"),
            (&[b"\xff\xfe", &utf16[..]].concat(), "UTF-16"),
            (b"\x30\x82\x01\x7f\x30\x82", "DER"),
            (b"\x30\x82\x09\x01\x02\x01\x03\x30", "PKCS #12"),
            (b"\xfe\xed\xfe\xed\0\0\0\x02", "Java keystore"),
            (BASE64.encode(BLOCK).as_bytes(), "base64 -d"),
            (BLOCK.replace(" A-", " PKCS7-").as_bytes(), "PKCS #7"),
        ] {
            let message = Pem::parse(bytes).explain("no key");
            assert!(message.starts_with("no key: ") && message.contains(expected), "{message}");
        }
        assert_eq!(Pem::parse(b"<html>").explain("no key"), "no key");
    }
}
