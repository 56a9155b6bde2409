// TRY
use std::sync::atomic::{AtomicU64, Ordering};
static BITS: AtomicU64 = AtomicU64::new(0);
pub(crate) fn on(bit: u32) -> bool {
    (BITS.load(Ordering::Relaxed) >> bit) & 1 == 1
}
pub(crate) fn load() {
    let text = std::env::var("HOPS_TRY").ok().and_then(|path| std::fs::read_to_string(path).ok());
    if let Some(bits) = text.and_then(|text| text.trim().parse::<u64>().ok()) {
        BITS.store(bits, Ordering::Relaxed);
    }
}
pub(crate) fn millis(shift: u32) -> std::time::Duration {
    std::time::Duration::from_millis(((BITS.load(Ordering::Relaxed) >> shift) & 255).max(2))
}
