//! The signals that must not end the program, although their default action would.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rustix::process::Signal;

use crate::config::Flags;

/// Go's runtime catches these, and etcd does nothing with them. Without SIGXFSZ, a write beyond the limit on the size of
/// files fails like any other. Rust ignores SIGPIPE already.
const UNUSED: [Signal; 9] = [
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::POWER,
];
/// The same holds for the real-time signals that neither glibc nor musl reserves.
const REAL_TIME: RangeInclusive<i32> = 35..=64;

/// Ignores the signals that etcd survives.
pub fn ignore_unused_signals() {
    UNUSED.into_iter().map(Signal::as_raw).chain(REAL_TIME).for_each(ignore);
}

/// SIGHUP ends etcd. But it is what log rotation commonly sends, to all members at the same hour.
pub fn ignore_hangup_if_audited(flags: &Flags) {
    if !flags.text("audit-log-path").is_empty() {
        ignore(Signal::HUP.as_raw());
    }
}

fn ignore(signal: i32) {
    // An emulator may reserve a signal for itself, which is no reason not to start.
    let _ = signal_hook::flag::register(signal, Arc::default());
}
