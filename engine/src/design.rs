//! How the engine works. These modules contain only documentation.
//!
//! Each is the introduction of the private module with the same name. The files that it names are in that module's
//! folder below `engine/src`.

#[doc = include_str!("btree/README.md")]
pub mod btree {}

#[doc = include_str!("mvcc/README.md")]
pub mod mvcc {}

#[doc = include_str!("maintenance/README.md")]
pub mod maintenance {}
