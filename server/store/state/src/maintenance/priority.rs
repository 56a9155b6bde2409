//! The niceness of background threads, which yield to the threads that serve requests.

/// The checkpoint writer: below requests, but high enough that memory does not fill up.
pub(super) const WRITER: i32 = 5;

/// A snapshot thread: below requests, but it pins a view until it is done.
pub const SNAPSHOT: i32 = 10;

/// The background reader: runs when the CPU is otherwise idle.
pub(super) const BACKGROUND: i32 = 15;

/// Once set, no thread lowers its priority. Other tests in the same process would starve it.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub static IS_FIXED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Does nothing: other systems than Linux would lower the priority of the whole process.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub fn lower(_niceness: i32) {}

/// Lowers the calling thread's priority; on Linux, each thread has its own. A failure is harmless,
/// because these threads are paced anyway.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub fn lower(niceness: i32) {
    use files::OptionalCall;
    use rustix::process::setpriority_process;

    #[cfg(feature = "testing")]
    if IS_FIXED.load(std::sync::atomic::Ordering::Relaxed) {
        return;
    }
    if !OptionalCall::SetPriority.is_safe() {
        tracing::debug!(
            niceness,
            "a thread keeps its priority, because a system call filter may forbid setpriority"
        );
    } else if let Err(error) = setpriority_process(None, niceness) {
        tracing::debug!(%error, niceness, "a thread keeps its priority");
    }
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use rustix::process::{getpid, getpriority_process};

    #[test]
    fn only_the_calling_thread_is_lowered() {
        let main_thread = getpriority_process(Some(getpid()));
        let lowered = std::thread::spawn(|| {
            super::lower(19);
            getpriority_process(None)
        });
        let lowered = lowered.join().unwrap();
        assert!(lowered == Ok(19) || !files::OptionalCall::SetPriority.is_safe(), "{lowered:?}");
        assert_eq!(getpriority_process(Some(getpid())), main_thread);
    }
}
