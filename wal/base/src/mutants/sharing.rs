//! Faults of a store that readers in other processes share.

/// A precaution of the writer that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharingFault {
    /// The writer reuses the pages of pinned checkpoints.
    IgnoresPins,
    /// The writer ignores the pins of older checkpoints that exist when it opens the store.
    ForgetsPinsAtRestart,
}
