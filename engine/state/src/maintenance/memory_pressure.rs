//! Backpressure on writes when too much dirty data is in memory, or too many extents wait to be written.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

/// The driver sets it between batches, and the event loops read it for each proposal.
#[derive(Debug, Default)]
pub struct MemoryPressure {
    level: AtomicU8,
    is_due_to_compaction: AtomicBool,
    stops: AtomicU64,
}

/// A proposal's effect on the memory that waits for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryEffect {
    /// Adds data.
    Grows,
    /// Eventually frees memory: deletes, compactions and revocations.
    Frees,
}

impl MemoryPressure {
    /// Sets the level, and records why writes are stopped, if they are.
    pub fn set(&self, level: engine::MemoryPressure, is_due_to_compaction: bool) {
        if level >= engine::MemoryPressure::Full {
            self.is_due_to_compaction.store(is_due_to_compaction, Ordering::Relaxed);
            let was_stopped = self.rejects(MemoryEffect::Grows);
            if !was_stopped {
                self.stops.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.level.store(level as u8, Ordering::Relaxed);
    }

    /// Whether writes were last stopped for a compaction, and not for a checkpoint.
    pub fn is_due_to_compaction(&self) -> bool {
        self.is_due_to_compaction.load(Ordering::Relaxed)
    }

    /// How often writes that add data were stopped.
    pub fn stops(&self) -> u64 {
        self.stops.load(Ordering::Relaxed)
    }

    /// Whether a proposal must wait until earlier writes are checkpointed.
    pub fn rejects(&self, memory_effect: MemoryEffect) -> bool {
        let bound = match memory_effect {
            MemoryEffect::Grows => engine::MemoryPressure::Full,
            MemoryEffect::Frees => engine::MemoryPressure::Overfull,
        };
        self.level.load(Ordering::Relaxed) >= bound as u8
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
            pressure.set(load, false);
            assert_eq!(
                (pressure.rejects(MemoryEffect::Grows), pressure.rejects(MemoryEffect::Frees)),
                (takes, frees),
                "{load:?}"
            );
        }
    }
}
