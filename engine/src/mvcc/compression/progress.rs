//! The position of the compression jobs, which is stored in the meta page as a part of the state.

use crate::mvcc::Revision;

/// Where the jobs resume after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Jobs have visited all extents before this key.
    pub(super) from: Revision,
    pub(super) pass: Pass,
    /// The rewrite goes on with the partitions of the base.
    pub(super) includes_base: bool,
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

/// A flag beside the number of the pass.
const INCLUDES_BASE: u64 = 4;

impl Progress {
    pub(crate) const NONE: Progress = Progress {
        from: Revision { main: 0, sub: 0 },
        pass: Pass::NewHistory,
        includes_base: false,
        min_dictionary: 0,
    };

    /// Call it when the store gets a base, to which the sweep moves values that a rewrite has yet to visit.
    pub(crate) fn include_base(&mut self) {
        self.includes_base = *self != Progress::NONE;
    }

    pub(crate) fn encode(self) -> [u64; 4] {
        let pass = self.pass as u64 | if self.includes_base { INCLUDES_BASE } else { 0 };
        [self.from.main as u64, self.from.sub as u64, pass, self.min_dictionary]
    }

    /// `None` if a word is out of range.
    pub(crate) fn decode([main, sub, pass, min_dictionary]: [u64; 4]) -> Option<Progress> {
        let from = Revision::new(main.try_into().ok()?, sub.try_into().ok()?);
        let includes_base = pass & INCLUDES_BASE != 0;
        let pass = match pass & !INCLUDES_BASE {
            0 => Pass::NewHistory,
            1 => Pass::CompressingRewrite,
            2 => Pass::DecompressingRewrite,
            _ => return None,
        };
        (min_dictionary < u64::MAX).then_some(Progress { from, pass, includes_base, min_dictionary })
    }
}
