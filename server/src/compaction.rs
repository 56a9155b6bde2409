//! Auto-compaction, which `tasks/auto_compaction.rs` runs.

pub use crate::deprecated::compaction::*;
pub use state::compaction::AutoCompactionResult;
pub(crate) use state::compaction::Compactor;
