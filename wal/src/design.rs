//! How the log works inside. These modules have only documentation, and the crate's front page comes before them.
//!
//! | page | subject | source |
//! |---|---|---|
//! | [`mod@format`] | the bytes of a segment | `src/segment` |
//! | [`appending`] | one append, from the call to the sync | `src/log` |
//! | [`recovery`] | opening a log after a crash | `src/recovery` |
//! | [`maintenance`] | preallocating and recycling files | `src/maintenance` |

#[doc = include_str!("log/README.md")]
pub mod appending {}

#[doc = include_str!("segment/README.md")]
pub mod format {}

#[doc = include_str!("maintenance/README.md")]
pub mod maintenance {}

#[doc = include_str!("recovery/README.md")]
pub mod recovery {}
