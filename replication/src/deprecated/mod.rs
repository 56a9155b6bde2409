//! Items of earlier releases, kept so that programs that use them still compile.
#![expect(missing_docs, reason = "each item is documented under its new name")]
#![expect(deprecated, reason = "old items refer to each other")]

#[cfg(feature = "raft")] mod with_raft;

#[cfg(feature = "raft")] pub use with_raft::*;

use crate::{MarkerFile, Position};

#[deprecated(note = "use `MarkerFile::Diverged`")] pub const DIVERGED_MARKER: &str = "diverged";

#[deprecated(note = "use `MarkerFile`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker { Installing(Position), Recovering, Wiped }

impl Marker {
    pub fn name(self) -> String {
        match self {
            Marker::Installing(at) => MarkerFile::Installing(at).name(),
            Marker::Recovering => MarkerFile::Recovering.name(),
            Marker::Wiped => MarkerFile::Wiped.name(),
        }
    }

    pub fn from_name(name: &str) -> Option<Marker> {
        match MarkerFile::from_name(name)? {
            MarkerFile::Installing(at) => Some(Marker::Installing(at)),
            MarkerFile::Recovering => Some(Marker::Recovering),
            MarkerFile::Wiped => Some(Marker::Wiped),
            MarkerFile::Diverged => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_marker_has_the_same_names_and_does_not_parse_diverged() {
        for name in ["installing-7-2", "recovering", "wiped"] {
            assert_eq!(Marker::from_name(name).map(Marker::name).as_deref(), Some(name));
        }
        assert_eq!(MarkerFile::from_name(DIVERGED_MARKER), Some(MarkerFile::Diverged));
        assert_eq!(Marker::from_name(DIVERGED_MARKER), None);
    }
}
