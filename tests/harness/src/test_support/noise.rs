//! Values for tests that must fill a file or a disk.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes that do not compress, and that no other call in this process returns.
pub fn incompressible(bytes: usize) -> Vec<u8> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let mut state =
        BuildHasherDefault::<DefaultHasher>::new().hash_one(CALLS.fetch_add(1, Ordering::Relaxed)) | 1;
    let mut value = Vec::with_capacity(bytes + 8);
    while value.len() < bytes {
        // xorshift64, which is fast enough in an unoptimized build.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
    value.truncate(bytes);
    value
}

/// Like [`incompressible`], but every part of it compresses to about a half.
pub fn half_compressible(bytes: usize) -> Vec<u8> {
    let mut value = incompressible(bytes);
    value.chunks_mut(256).step_by(2).for_each(|part| part.fill(0));
    value
}
