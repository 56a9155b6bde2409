//! Keys and values: request validation, and the encoding of proposals.
//!
//! Nothing here changes the store; `apply` does that. A write uses these files in this order:
//!
//! | step | files |
//! |---|---|
//! | decode a transaction without recursion | `flat_txn.rs` |
//! | validate the request, without the store | `validate.rs`, `overlap.rs` |
//! | estimate the data that it adds | `quota.rs` |
//! | encode it as a log entry | `canonical.rs`, `proposal.rs`, `wrapped.rs` |
//! | decide whether the entry may be compressed | `secrets.rs` |
//! | decode the committed entry | `simple_write.rs`, or else `proposal.rs` and `known_fields.rs` |
//! | choose the branches of a transaction | `txn.rs` |
//!
//! The steps before the log run on one member, and may reject a request for local reasons. The steps after it run on
//! every member and in every replay, so their results depend only on the entry and the store.

mod canonical;
mod describe;
mod flat_txn;
pub mod go_sort;
mod hash;
mod known_fields;
mod operation;
mod overlap;
mod proposal;
mod quota;
mod request_ids;
mod secrets;
mod simple_write;
pub mod txn;
mod validate;
mod wrapped;

#[cfg(test)]
mod tests;

use api::Rejection;
pub use canonical::Canonical;
pub use describe::{Describe, describe};
pub use flat_txn::{Op, Txn};
pub use hash::{CompactionHashes, hash_after_compaction, hash_kv};
pub use operation::Operation;
pub use overlap::check_kept_keys;
pub use proposal::{Header, Proposal, ProposalDecodeError};
pub use quota::{Quota, QuotaCost, StoreSizes};
pub use request_ids::RequestIds;
pub use secrets::entry_filter;
pub(crate) use simple_write::{Branch, SimpleOp, SimplePut, SimpleTxn, SimpleWrite};
pub use txn::{Path, Step, check_revision, succeeds_among};
pub use validate::{
    check_delete, check_put, check_range, check_range_stream, check_txn, has_revision_filters,
    is_default_order,
};

/// Why a request has failed.
#[derive(Debug)]
pub enum Failure {
    /// The request was rejected, and has changed nothing.
    Rejected(Rejection),
    /// Storage is corrupt, and the member must stop.
    Storage(engine::Error),
}

impl From<Rejection> for Failure {
    fn from(why: Rejection) -> Failure {
        Failure::Rejected(why)
    }
}

impl From<engine::Error> for Failure {
    fn from(error: engine::Error) -> Failure {
        Failure::Storage(error)
    }
}
