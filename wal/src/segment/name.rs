//! The names of the files in the log's directory.

use std::path::{Path, PathBuf};

/// The hexadecimal digits of the id in a file name.
const ID_DIGITS: usize = 16;

/// A parsed file name in the log's directory. The stem is the segment id, and the extension is the file's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    /// `0000000000000001.wal`: a segment, or the preallocated next one.
    Segment(u64),
    /// `0000000000000001.new`: being preallocated; discarded after a crash.
    New(u64),
    /// `0000000000000001.spare`: a released segment, kept for reuse.
    Spare(u64),
    Other,
}

impl Name {
    pub(crate) fn parse(name: &str) -> Self {
        let Some((stem, extension)) = name.split_once('.') else { return Self::Other };
        let is_lower_hex = stem.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if stem.len() != ID_DIGITS || !is_lower_hex {
            return Self::Other;
        }
        let Ok(id) = u64::from_str_radix(stem, 16) else { return Self::Other };
        match extension {
            "wal" => Self::Segment(id),
            "new" => Self::New(id),
            "spare" => Self::Spare(id),
            _ => Self::Other,
        }
    }

    pub(crate) fn in_dir(self, dir: &Path) -> PathBuf {
        match self {
            Self::Segment(id) => dir.join(format!("{id:0ID_DIGITS$x}.wal")),
            Self::New(id) => dir.join(format!("{id:0ID_DIGITS$x}.new")),
            Self::Spare(id) => dir.join(format!("{id:0ID_DIGITS$x}.spare")),
            Self::Other => dir.to_path_buf(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        let dir = Path::new("d");
        for name in [Name::Segment(1), Name::New(0xabc), Name::Spare(u64::MAX)] {
            let path = name.in_dir(dir);
            assert_eq!(Name::parse(path.file_name().unwrap().to_str().unwrap()), name);
        }
        for other in ["1.wal", "000000000000000A.wal", "0000000000000001.wal.bak", "0000000000000001", "x"] {
            assert_eq!(Name::parse(other), Name::Other, "{other}");
        }
    }
}
