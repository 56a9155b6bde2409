//! Whether background threads may lower their priority.

/// Once set, no thread lowers its priority. Other tests in the same process would starve it.
#[cfg(feature = "testing")]
pub static IS_FIXED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Call it before a background thread starts.
pub fn enable() {
    base::threads::lower_priorities_if(may_lower);
}

pub(crate) fn may_lower() -> bool {
    #[cfg(feature = "testing")]
    if IS_FIXED.load(std::sync::atomic::Ordering::Relaxed) {
        return false;
    }
    // Other systems would lower the whole process.
    cfg!(all(target_os = "linux", not(feature = "portable")))
        && base::files::OptionalCall::SetPriority.is_safe()
}
