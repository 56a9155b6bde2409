//! The position of the compression jobs, which is stored in the meta page as a part of the state.

use crate::mvcc::Revision;

/// Where the jobs resume after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Jobs have visited all extents before this key.
    pub(super) from: Revision,
    pub(super) pass: Pass,
    /// Jobs continue no dictionary with a lower id.
    pub(super) min_dictionary: u64,
}

/// What the jobs are doing. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    NewHistory = 0,
    CompressingRewrite = 1,
    DecompressingRewrite = 2,
}

impl Progress {
    pub(crate) const NONE: Progress =
        Progress { from: Revision { main: 0, sub: 0 }, pass: Pass::NewHistory, min_dictionary: 0 };

    pub(crate) fn encode(self) -> [u64; 4] {
        [self.from.main as u64, self.from.sub as u64, self.pass as u64, self.min_dictionary]
    }

    /// `None` if a word is out of range.
    pub(crate) fn decode([main, sub, pass, min_dictionary]: [u64; 4]) -> Option<Progress> {
        let from = Revision::new(main.try_into().ok()?, sub.try_into().ok()?);
        let pass = match pass {
            0 => Pass::NewHistory,
            1 => Pass::CompressingRewrite,
            2 => Pass::DecompressingRewrite,
            _ => return None,
        };
        (min_dictionary < u64::MAX).then_some(Progress { from, pass, min_dictionary })
    }
}
