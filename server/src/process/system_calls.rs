//! Under a seccomp filter, finds out which optional system calls the process survives. For each one, the program starts
//! itself as a child that only makes that call.

use std::env;
use std::process::{Command, Stdio};

use base::files::OptionalCall;
use rustix::process::{DumpableBehavior, set_dumpable_behavior, setpriority_process};
use rustix::thread::{SecureComputingMode, secure_computing_mode};
use tracing::warn;

/// The first argument of the child. The second is the name of the call.
const ARGUMENT: &str = "--internal-probe-system-call";

/// Allows the calls that a child survives. Call it only from a `main` that begins with [`run_system_call_probe`].
pub fn probe_system_calls() {
    // This also works without `/proc`.
    if secure_computing_mode() == Ok(SecureComputingMode::Disabled) {
        return OptionalCall::ALL.into_iter().for_each(OptionalCall::mark_safe);
    }
    for call in OptionalCall::ALL {
        let mut child = Command::new("/proc/self/exe");
        child.args([ARGUMENT, call.name()]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let reason = match child.status() {
            Ok(status) if status.success() => {
                call.mark_safe();
                continue;
            }
            Ok(status) => format!("a child process that made the call ended with {status}"),
            Err(error) => format!("cannot start a child process that tries the call: {error}"),
        };
        warn!(
            name: "routine",
            call = call.name(),
            reason,
            "running without an optional system call, which a filter such as SystemCallFilter may forbid"
        );
    }
}

/// If this process is such a child, makes its call and returns true.
pub fn run_system_call_probe() -> bool {
    let args: Vec<_> = env::args_os().skip(1).collect();
    let is_asked = |call: &OptionalCall| args == [ARGUMENT, call.name()];
    let Some(call) = OptionalCall::ALL.into_iter().find(is_asked) else { return false };
    // A filter that kills leaves no core dump then. Errors do not matter here: the member handles them too.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    match call {
        OptionalCall::IoUring => _ = wal::OsIo::try_io_uring(),
        OptionalCall::SetPriority => _ = setpriority_process(None, 19),
        OptionalCall::Mincore => engine::try_mincore(),
    }
    true
}
