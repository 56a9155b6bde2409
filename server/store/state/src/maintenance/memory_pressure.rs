//! Backpressure on writes when too much dirty data is in memory.

use std::sync::atomic::{AtomicU8, Ordering};

/// The driver sets it between batches, and the event loops read it for each proposal.
#[derive(Debug, Default)]
pub struct MemoryPressure(AtomicU8);

/// A proposal's effect on the memory that waits for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryEffect {
    /// Adds data.
    Grows,
    /// Eventually frees memory: deletes, compactions and revocations.
    Frees,
}

impl MemoryPressure {
    /// Returns whether the level changed.
    pub fn set(&self, level: engine::MemoryPressure) -> bool {
        self.0.swap(level as u8, Ordering::Relaxed) != level as u8
    }

    /// Whether a proposal must be rejected until earlier writes are checkpointed.
    pub fn rejects(&self, memory_effect: MemoryEffect) -> bool {
        let bound = match memory_effect {
            MemoryEffect::Grows => engine::MemoryPressure::Full,
            MemoryEffect::Frees => engine::MemoryPressure::Overfull,
        };
        self.0.load(Ordering::Relaxed) >= bound as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_requests_that_free_memory_last() {
        let pressure = MemoryPressure::default();
        let cases = [
            (engine::MemoryPressure::Normal, false, false),
            (engine::MemoryPressure::Pressed, false, false),
            (engine::MemoryPressure::Urgent, false, false),
            (engine::MemoryPressure::Full, true, false),
            (engine::MemoryPressure::Overfull, true, true),
        ];
        for (load, takes, frees) in cases {
            pressure.set(load);
            assert_eq!(
                (pressure.rejects(MemoryEffect::Grows), pressure.rejects(MemoryEffect::Frees)),
                (takes, frees),
                "{load:?}"
            );
        }
    }
}
