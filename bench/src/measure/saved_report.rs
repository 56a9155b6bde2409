//! Reads saved JSON reports. Users may have re-saved them with other tools, in another encoding.

use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use server_base::encoding;

use crate::error::{Error, Result};

/// Identifies the reports of one binary, and the newest version that it can read.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The name of the binary, stored in the `format` field.
    pub program: &'static str,
    /// Incremented when an older reader would misinterpret a report.
    pub version: u32,
}

/// A report whose header has been validated.
#[derive(Debug)]
pub struct SavedReport {
    name: String,
    text: String,
    kind: Option<String>,
}

/// The fields that every version has.
#[derive(Deserialize)]
struct Head {
    format: String,
    version: u32,
    kind: Option<String>,
}

impl Format {
    /// Reads a file that was written with `--json`.
    ///
    /// # Errors
    /// [`Error::Usage`] if the file is unreadable, is not such a report, or has a newer version.
    pub fn read(&self, path: &Path) -> Result<SavedReport> {
        self.head(path, read_text(path)?)
    }

    /// Validates the header of a text returned by [`read_text`].
    ///
    /// # Errors
    /// [`Error::Usage`] if the text is not such a report, or has a newer version.
    pub fn head(&self, path: &Path, text: String) -> Result<SavedReport> {
        let Format { program, version } = self;
        let name = path.display().to_string();
        match serde_json::from_str::<Head>(&text) {
            Ok(head) if head.format == *program && head.version > *version => Err(Error::Usage(format!(
                "{name} has format version {}, and this program reads up to {version}: use a newer {program}",
                head.version
            ))),
            Ok(head) if head.format == *program => Ok(SavedReport { name, text, kind: head.kind }),
            _ => Err(Error::Usage(format!(
                "{name} is not a report: give a file that {program} wrote with --json"
            ))),
        }
    }
}

impl SavedReport {
    /// The `kind` field, if the report has one.
    pub fn kind(&self) -> Option<&str> {
        self.kind.as_deref()
    }

    /// Parses the whole report.
    ///
    /// # Errors
    /// [`Error::Usage`] if the report does not match `D`.
    pub fn parse<D: DeserializeOwned>(&self) -> Result<D> {
        serde_json::from_str(&self.text)
            .map_err(|error| Error::Usage(format!("{} is a corrupt report: {error}", self.name)))
    }
}

/// Reads a text file in UTF-8, or in UTF-16 with a byte order mark.
///
/// # Errors
/// [`Error::Usage`] if the file is unreadable or has another encoding.
pub fn read_text(path: &Path) -> Result<String> {
    let rejected = |what: String| Error::Usage(format!("{} {what}", path.display()));
    let bytes = fs::read(path).map_err(|error| rejected(format!("cannot be read: {error}")))?;
    encoding::decode(&bytes).map_err(|why| rejected(format!("cannot be read: {why}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FORMAT: Format = Format { program: "prog", version: 2 };

    fn saved(bytes: &[u8]) -> Result<SavedReport> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), bytes).unwrap();
        FORMAT.read(file.path())
    }

    #[test]
    fn reads_utf8_and_utf16() {
        #[derive(Deserialize)]
        struct Document {
            dir: String,
        }
        let text = "{\r\n  \"format\": \"prog\", \"version\": 1, \"kind\": \"put\", \"dir\": \"/donn\u{e9}es\"\r\n}\r\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ] {
            let found = saved(&bytes).unwrap();
            assert_eq!(found.kind(), Some("put"));
            assert_eq!(found.parse::<Document>().unwrap().dir, "/donn\u{e9}es");
        }
    }

    #[test]
    fn rejects_invalid_reports() {
        for (bytes, expected) in [
            (
                &b"{\"format\":\"prog\",\"version\":1,\"dir\":\"/donn\xe9es\"}"[..],
                "line 1: the text is not UTF-8",
            ),
            (b"{\0}\0", "UTF-16 without a byte order mark"),
            (b"", "is not a report: give a file that prog wrote with --json"),
            (b"{\"format\":\"other\",\"version\":9}", "is not a report"),
            (b"{\"format\":\"prog\",\"version\":3}", "use a newer prog"),
        ] {
            let message = saved(bytes).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
        let corrupt = saved(b"{\"format\":\"prog\",\"version\":2}").unwrap().parse::<(u8, u8)>();
        assert!(corrupt.unwrap_err().to_string().contains("is a corrupt report"));
        assert!(FORMAT.read(Path::new("/nowhere")).unwrap_err().to_string().contains("cannot be read"));
    }
}
