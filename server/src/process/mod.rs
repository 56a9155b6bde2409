//! Prepares the process of the program `graven`: the signals that it ignores, and the system calls that it may make.

mod signals;
mod system_calls;

pub use signals::{ignore_hangup_if_audited, ignore_unused_signals};
pub use system_calls::{probe_system_calls, run_system_call_probe};
