//! The system calls that only make a member faster.
//!
//! A seccomp filter, such as systemd's `SystemCallFilter`, may kill the process for a call instead of failing it, and a
//! process cannot read its filter. So under a filter, such a call is made only after a child process has survived it.

use std::cell::LazyCell;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

/// A group of system calls that a member can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionalCall {
    /// The three calls of io_uring.
    IoUring,
    /// `setpriority`.
    SetPriority,
    /// `mincore`.
    Mincore,
}

static SURVIVED: [AtomicBool; OptionalCall::ALL.len()] = [const { AtomicBool::new(false) }; _];

impl OptionalCall {
    /// Every variant.
    pub const ALL: [OptionalCall; 3] =
        [OptionalCall::IoUring, OptionalCall::SetPriority, OptionalCall::Mincore];

    /// Its name in messages.
    pub fn name(self) -> &'static str {
        match self {
            OptionalCall::IoUring => "io_uring",
            OptionalCall::SetPriority => "setpriority",
            OptionalCall::Mincore => "mincore",
        }
    }

    /// Whether the call is known not to kill the process, if this thread makes it. It may still fail.
    pub fn is_safe(self) -> bool {
        let [is_safe] = OptionalCall::are_safe([self]);
        is_safe
    }

    /// Like [`OptionalCall::is_safe`] for each call, but asks the kernel at most once.
    pub fn are_safe<const N: usize>(calls: [OptionalCall; N]) -> [bool; N] {
        let is_unfiltered = LazyCell::new(is_unfiltered);
        calls.map(|call| SURVIVED[call as usize].load(Ordering::Relaxed) || *is_unfiltered)
    }

    /// Records that there is no filter, or that a child process with the same filter has survived the call.
    pub fn mark_safe(self) {
        SURVIVED[self as usize].store(true, Ordering::Relaxed);
    }
}

/// A kernel without seccomp has no such line.
fn is_unfiltered() -> bool {
    let Ok(status) = fs::read("/proc/thread-self/status") else { return false };
    let status = String::from_utf8_lossy(&status);
    let mut modes = status.lines().filter_map(|line| line.strip_prefix("Seccomp:"));
    modes.all(|mode| mode.trim() == "0")
}
