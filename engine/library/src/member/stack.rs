//! Keeps deep calls off the small stack of a caller.

/// Enough for a round with a checkpoint, without any optimization.
const DEBUG_STACK_BYTES: usize = 256 << 10;

/// Runs `call` on another thread and waits for it, because the caller's stack may be small.
pub(crate) fn on_own_stack<T: Send>(call: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    std::thread::scope(|scope| {
        let thread = base::threads::spawn_scoped(base::threads::Kind::Job, scope, call)?;
        Ok(thread.join().unwrap_or_else(|panicked| std::panic::resume_unwind(panicked)))
    })
}

/// For a call that fits on a small stack only if it is optimized.
pub(super) fn with_enough_stack<T: Send>(mut call: impl FnMut() -> T + Send) -> T {
    if cfg!(debug_assertions)
        && engine::remaining_stack_bytes().is_none_or(|bytes| bytes < DEBUG_STACK_BYTES)
        && let Ok(result) = on_own_stack(&mut call)
    {
        return result;
    }
    call()
}
