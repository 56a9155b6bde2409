//! What the state machine counts, for a host that has metrics.

mod operations;
mod requests;

pub use operations::{Executed, Operations};
pub use requests::Request;
