#![doc = include_str!("README.md")]

pub(crate) mod fields;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod lanes;
mod name;
pub(crate) mod payload;
pub(crate) mod sector;

pub(crate) use name::Name;

/// The maximum length to which a segment is extended for one large batch.
pub(crate) const MAX_EXTENDED_BYTES: u64 = 1 << 30;
