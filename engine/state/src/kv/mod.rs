//! Keys and values: request validation, the encoding of proposals, and range reads in one pass.
//!
//! Nothing here changes the store; `apply` does that. A write uses these files in this order:
//!
//! | step | files |
//! |---|---|
//! | decode a transaction without recursion | `flat_txn.rs` |
//! | validate the request, without the store | `validate.rs`, `overlap.rs` |
//! | estimate the data that it adds, and its response | `quota.rs`, `write_reads.rs` |
//! | encode it as a log entry | `canonical.rs`, `proposal.rs`, `wrapped.rs` |
//! | decide whether the entry may be compressed | `secrets.rs` |
//! | decode the committed entry | `simple_write.rs`, or else `proposal.rs`, `v2.rs` and `known_fields.rs` |
//! | choose the branches of a transaction | `txn.rs`, `compare.rs` |
//!
//! The steps before the log run on one member, and may reject a request for local reasons. The steps after it run on
//! every member and in every replay, so their results depend only on the entry and the store.
//!
//! A read needs no log entry. `range.rs` builds its response from the stored records (`record.rs`) within an allowance
//! (`allowance.rs`), and `sorted.rs` collects the keys for any order but that of the keys.

pub mod allowance;
mod canonical;
mod compare;
mod describe;
mod failure;
mod flat_txn;
pub mod go_sort;
mod hash;
mod known_fields;
mod operation;
mod overlap;
mod proposal;
mod quota;
pub mod range;
pub mod record;
mod request_ids;
mod secrets;
mod simple_write;
mod sizes;
pub mod sorted;
pub mod txn;
mod v2;
mod validate;
mod wrapped;
mod write_reads;

#[cfg(test)]
mod tests;

pub use allowance::{Allowance, max_message_bytes};
pub use canonical::Canonical;
pub use compare::all_succeed;
pub use compare::succeeds_among;
pub use describe::{Describe, describe};
pub use failure::Failure;
pub use flat_txn::{Op, Txn};
pub use hash::{CompactionHashes, hash_after_compaction, hash_all, hash_kv};
pub use operation::Operation;
pub use overlap::check_kept_keys;
pub use proposal::{Header, Proposal, ProposalDecodeError};
pub use quota::{Quota, QuotaCost};
pub use range::{
    append_one, append_response as append_range, append_within as append_range_within, effective_revision,
};
pub use record::{append_key, append_record};
pub use request_ids::RequestIds;
pub use secrets::entry_filter;
pub(crate) use simple_write::{Branch, SimpleOp, SimplePut, SimpleTxn, SimpleWrite};
pub use sizes::StoreSizes;
pub use sorted::limit_of;
pub use txn::{HEADER as TXN_HEADER, Path, RESPONSE_RANGE, RESPONSES, SUCCEEDED, Step, check_revision};
pub use validate::has_revision_filters;
pub use validate::{check_delete, check_put, check_range, check_range_stream, check_txn};
pub use write_reads::WriteReads;
