//! What a server adds to `state::kv`: reads of any size, sent in pieces, and the log of slow requests.
//!
//! Reads use the newest published view, on an event loop or a read thread, and never pass through the driver.

mod frame;
mod long_range;
mod piece_sender;
mod read;
pub(crate) mod request_log;

pub(crate) use frame::build_frame;
pub(crate) use long_range::{LongRange, SortedKeys};
pub(crate) use piece_sender::{PieceMemory, PieceSender, READ_TOO_SLOWLY, SENDER_BYTES};
pub(crate) use read::{KeyRead, Layout, LongResponse};
