//! Converts data directories from etcd's layout to Graven's, and back.
//!
//! | | into a new directory, as a cluster of one | in place, as the same member of its cluster |
//! |---|---|---|
//! | from etcd | [`import()`] | [`Takeover`] |
//! | to etcd | [`Export::create_directory`] | [`Export::in_place`] |
//!
//! Both programs store a database at some applied index, and a log that continues it. The entries have the same format
//! in both logs. So a conversion rewrites the database and copies the later entries, and applies none of them. In place
//! it also keeps the term, the vote and the commit index, so the other members see an ordinary restart.
//!
//! `swap` explains why a conversion in place survives a crash at any point.

mod error;
mod export;
mod members;
mod release;
mod source;
mod space;
mod swap;
mod takeover;

pub use error::Error;
pub use export::{Export, Exported, record_quota};
pub use release::Release;
pub use source::{CountedFile, import};
pub use swap::{Directories, Swap};
pub use takeover::{Takeover, reported_version_file};
