//! The thresholds of checkpoints, and the memory pressure and the write rate that follow from the dirty bytes.

use std::time::Duration;

use super::pacer::CHECKPOINT_RATE;

// See `CheckpointPolicy::dirty_bytes_for`.
const SMALL_MEMORY_BYTES: u64 = 8 << 30;
const SMALL_MEMORY_DIVISOR: u64 = 64;
const FURTHER_MEMORY_DIVISOR: u64 = 32;
const MIN_DEFAULT_DIRTY_BYTES: u64 = 16 << 20;
const MAX_DEFAULT_DIRTY_BYTES: u64 = 1 << 30;

/// An index may stay dirty if it takes at most this fraction of the memory.
const DIRTY_INDEX_DIVISOR: u64 = 8;

const MAX_REPLAY_BYTES: u64 = 768 << 20;

/// Writes are never rejected below this many dirty bytes, however small `dirty_bytes` is.
const MIN_FULL_BYTES: usize = 32 << 20;

/// The maximum rate of a checkpoint that is not urgent, as a multiple of the normal rate.
const MAX_RATE_FACTOR: u64 = 8;

/// When checkpoints start. The first threshold that is reached triggers one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// The threshold in bytes of changes in memory. At twice this size, checkpoints ignore `spacing` and their rate
    /// rises. At four times this size, but at least 32 MiB, writes that need space are rejected.
    ///
    /// Random writes over many keys change nearly every page between two checkpoints, so a lower threshold rewrites the
    /// same pages more often.
    pub dirty_bytes: usize,
    /// The threshold in entries since the last checkpoint (`--snapshot-count`).
    pub entries: u64,
    /// The minimum time between two checkpoints. With one client each entry is one put, and a checkpoint every second
    /// would cost more than a longer replay. After a slow checkpoint, the spacing is eight times its duration.
    pub spacing: Duration,
    /// The maximum time between two checkpoints, if anything has changed.
    pub interval: Duration,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        CheckpointPolicy {
            dirty_bytes: 64 << 20,
            entries: 10_000,
            spacing: Duration::from_secs(5),
            interval: Duration::from_secs(60),
        }
    }
}

/// The memory pressure from dirty pages, according to a [`CheckpointPolicy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// No pressure.
    #[default]
    Normal,
    /// Changes arrive faster than the normal rate writes them, so [`CheckpointPolicy::rate`] rises.
    Pressed,
    /// Checkpoints are written without a rate limit.
    Urgent,
    /// Writes that need space are rejected, or wait. A step also reports this for the short pauses that slow writes down
    /// to the rate at which their extents are written.
    Full,
    /// Writes that free space are rejected too, because they also dirty pages.
    Overfull,
}

impl CheckpointPolicy {
    /// The default `dirty_bytes` for a machine with `memory_bytes` of memory: a 64th of the first 8 GiB and a 32nd of
    /// the rest, clamped to 16 MiB to 1 GiB. An index of up to twice that size stays in memory under random writes,
    /// and starts no checkpoint before the spacing has passed.
    pub fn dirty_bytes_for(memory_bytes: u64) -> usize {
        let small = memory_bytes.min(SMALL_MEMORY_BYTES);
        let further = memory_bytes - small;
        let bytes = small / SMALL_MEMORY_DIVISOR + further / FURTHER_MEMORY_DIVISOR;
        bytes.clamp(MIN_DEFAULT_DIRTY_BYTES, MAX_DEFAULT_DIRTY_BYTES) as usize
    }

    /// Like [`CheckpointPolicy::dirty_bytes_for`], but high enough that an index of an eighth of the memory stays there.
    /// Otherwise random writes would write a leaf for every few keys. The sweep keeps the index within that share.
    pub fn max_dirty_bytes_for_index(memory_bytes: u64) -> usize {
        // Checkpoints are urgent at twice the result.
        CheckpointPolicy::dirty_bytes_for(memory_bytes).max((memory_bytes / DIRTY_INDEX_DIVISOR / 2) as usize)
    }

    /// The memory pressure at `dirty_bytes` bytes of changes.
    pub fn load(&self, dirty_bytes: usize) -> MemoryPressure {
        let full = self.full();
        if dirty_bytes >= full.saturating_mul(2) {
            MemoryPressure::Overfull
        } else if dirty_bytes >= full {
            MemoryPressure::Full
        } else if dirty_bytes >= self.urgent() {
            MemoryPressure::Urgent
        } else if dirty_bytes >= self.pressed() {
            MemoryPressure::Pressed
        } else {
            MemoryPressure::Normal
        }
    }

    /// The checkpoint rate in bytes per second at `dirty_bytes` bytes of changes; `u64::MAX` is unlimited. Under
    /// pressure the rate rises linearly with the dirty bytes, so it converges on the lowest rate that keeps up. That
    /// delays commits as little as possible without rejecting writes.
    pub fn rate(&self, dirty_bytes: usize) -> u64 {
        let pressed = self.pressed();
        let urgent = self.urgent();
        if dirty_bytes < pressed {
            return CHECKPOINT_RATE;
        }
        if dirty_bytes >= urgent {
            return u64::MAX;
        }
        let above = (dirty_bytes - pressed) as u128;
        let span = (urgent - pressed) as u128;
        let max_increase = u128::from(CHECKPOINT_RATE * (MAX_RATE_FACTOR - 1));
        CHECKPOINT_RATE + (max_increase * above / span) as u64
    }

    /// The limit for record bytes since the last checkpoint. A replay holds them all in memory, so the limit is below
    /// the size at which writes are rejected.
    pub(super) fn max_record_bytes(&self) -> u64 {
        MAX_REPLAY_BYTES.min(self.urgent() as u64)
    }

    /// The dirty bytes at which the pressure is [`MemoryPressure::Pressed`].
    fn pressed(&self) -> usize {
        self.dirty_bytes.saturating_mul(2).min(self.full() / 2)
    }

    /// The dirty bytes at which the pressure is [`MemoryPressure::Urgent`].
    pub(super) fn urgent(&self) -> usize {
        self.full() / 4 * 3
    }

    /// The dirty bytes at which the pressure is [`MemoryPressure::Full`].
    pub fn full(&self) -> usize {
        self.dirty_bytes.saturating_mul(4).max(MIN_FULL_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_pressure_follows_the_dirty_bytes() {
        let policy = CheckpointPolicy { dirty_bytes: 10 << 20, ..CheckpointPolicy::default() };
        let small = CheckpointPolicy { dirty_bytes: 1 << 20, ..policy };
        let cases = [
            (policy, 0, MemoryPressure::Normal),
            (policy, 19, MemoryPressure::Normal),
            (policy, 20, MemoryPressure::Pressed),
            (policy, 29, MemoryPressure::Pressed),
            (policy, 30, MemoryPressure::Urgent),
            (policy, 39, MemoryPressure::Urgent),
            (policy, 40, MemoryPressure::Full),
            (policy, 79, MemoryPressure::Full),
            (policy, 80, MemoryPressure::Overfull),
            (small, 2, MemoryPressure::Pressed),
            (small, 23, MemoryPressure::Pressed),
            (small, 31, MemoryPressure::Urgent),
            (small, 32, MemoryPressure::Full),
        ];
        for (policy, dirty, load) in cases {
            assert_eq!(policy.load(dirty << 20), load, "{dirty} MiB");
        }
        assert_eq!(
            CheckpointPolicy { dirty_bytes: usize::MAX, ..policy }.load(1 << 40),
            MemoryPressure::Normal
        );
    }

    #[test]
    fn the_default_dirty_bytes_scale_with_memory() {
        let mebibytes = |memory: u64| CheckpointPolicy::dirty_bytes_for(memory << 20) >> 20;
        let cases = [(0, 16), (512, 16), (2 << 10, 32), (8 << 10, 128), (16 << 10, 384), (1 << 20, 1024)];
        for (memory, expected) in cases {
            assert_eq!(mebibytes(memory), expected, "{memory} MiB");
        }
    }

    #[test]
    fn an_index_of_up_to_an_eighth_of_the_memory_raises_the_dirty_bytes() {
        let mebibytes = |memory: u64| CheckpointPolicy::max_dirty_bytes_for_index(memory << 20) >> 20;
        assert_eq!([128, 480, 4096].map(mebibytes), [16, 30, 256]);
    }

    #[test]
    fn the_rate_rises_with_the_dirty_bytes() {
        for dirty_bytes in [1 << 12, 1 << 20, 10 << 20, 256 << 20, usize::MAX] {
            let policy = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() };
            let rates: Vec<(MemoryPressure, u64)> = (0..4096_usize)
                .map(|step| step.saturating_mul(policy.full() / 2048))
                .map(|bytes| (policy.load(bytes), policy.rate(bytes)))
                .collect();
            assert!(rates.is_sorted(), "{dirty_bytes}");
            for (load, rate) in rates {
                match load {
                    MemoryPressure::Normal => assert_eq!(rate, CHECKPOINT_RATE),
                    MemoryPressure::Pressed => {
                        assert!((CHECKPOINT_RATE..=MAX_RATE_FACTOR * CHECKPOINT_RATE).contains(&rate))
                    }
                    MemoryPressure::Urgent | MemoryPressure::Full | MemoryPressure::Overfull => {
                        assert_eq!(rate, u64::MAX)
                    }
                }
            }
        }
    }
}
