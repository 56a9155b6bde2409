//! The lower priority of background threads. It is relative, so `nice` on the process moves all of its threads.

use std::cell::Cell;
use std::sync::OnceLock;

static IS_ALLOWED: OnceLock<fn() -> bool> = OnceLock::new();

thread_local! {
    /// A new thread inherits the priority, and cannot raise it again.
    pub(crate) static IS_LOWERED: Cell<bool> = const { Cell::new(false) };
}

/// Priorities change only after this call, and only while `is_allowed` says so: a system call filter may kill a process
/// for `setpriority`. Only the first function is kept.
pub fn lower_priorities_if(is_allowed: fn() -> bool) {
    IS_ALLOWED.get_or_init(|| is_allowed);
}

/// Returns whether the calling thread's priority was lowered.
pub(crate) fn lower() -> bool {
    IS_ALLOWED.get().is_some_and(|is_allowed| is_allowed()) && add_niceness()
}

#[cfg(target_os = "linux")]
fn add_niceness() -> bool {
    use rustix::process::{getpriority_process, setpriority_process};

    /// Beside a busy thread of the process's priority, this leaves a tenth of a core.
    const NICENESS: i32 = 10;
    const MAX_NICENESS: i32 = 19;

    let Ok(own) = getpriority_process(None) else { return false };
    setpriority_process(None, (own + NICENESS).min(MAX_NICENESS)).is_ok()
}

/// Other systems would lower the whole process.
#[cfg(not(target_os = "linux"))]
fn add_niceness() -> bool {
    false
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::process::{getpriority_process, setpriority_process};

    use crate::threads::{Kind, spawn};

    fn niceness_of(kind: Kind) -> Option<i32> {
        Some(spawn(kind, || getpriority_process(None).unwrap()).ok()?.join().unwrap())
    }

    #[test]
    fn only_background_threads_are_lowered_once_and_relative_to_the_process() {
        super::lower_priorities_if(|| true);
        let process = std::thread::spawn(|| {
            let own = (getpriority_process(None).unwrap() + 2).min(19);
            setpriority_process(None, own).unwrap();
            let lowered = Some((own + 10).min(19));
            assert_eq!([Kind::Background, Kind::Job].map(niceness_of), [lowered, Some(own)]);
            let nested = spawn(Kind::Background, || [Kind::Background, Kind::Job].map(niceness_of));
            assert_eq!(nested.unwrap().join().unwrap(), [lowered, None]);
        });
        process.join().unwrap();
    }
}
