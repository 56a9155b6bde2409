//! A short log that is cheap to copy and to hash.

const MAX_ENTRIES: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The first entry of a term, or another client's write.
    Other,
    /// The write that the model follows.
    Write,
    MembershipChange,
}

/// Each entry is a byte: its term times 4, plus its kind. Indexes start at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Log(u64);

impl Log {
    pub(super) fn len(self) -> u8 {
        (u64::BITS - self.0.leading_zeros()).div_ceil(8) as u8
    }

    pub(super) fn push(&mut self, term: u8, kind: Kind) {
        assert!(usize::from(self.len()) < MAX_ENTRIES && (1..64).contains(&term), "the bounds are too large");
        self.0 |= u64::from(term * 4 + kind as u8) << (8 * self.len());
    }

    fn entry(self, index: u8) -> u8 {
        if index == 0 { 0 } else { (self.0 >> (8 * (index - 1))) as u8 }
    }

    /// 0 outside the log.
    pub(super) fn term(self, index: u8) -> u8 {
        self.entry(index) / 4
    }

    pub(super) fn is(self, index: u8, kind: Kind) -> bool {
        self.entry(index) % 4 == kind as u8
    }

    pub(super) fn indexes_of(self, kind: Kind) -> impl DoubleEndedIterator<Item = u8> {
        (1..=self.len()).filter(move |index| self.is(*index, kind))
    }

    /// The order of raft's elections.
    pub(super) fn rank(self) -> (u8, u8) {
        (self.term(self.len()), self.len())
    }

    pub(super) fn prefix(self, len: u8) -> Log {
        Log(self.0 & ((1 << (8 * len)) - 1))
    }

    pub(super) fn common_len(self, other: Log) -> u8 {
        (((self.0 ^ other.0).trailing_zeros() / 8) as u8).min(self.len())
    }

    pub(super) fn starts_with(self, other: Log) -> bool {
        self.prefix(other.len()) == other
    }
}
