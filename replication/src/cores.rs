//! Whether the machine has cores for more threads than a write needs.

use std::sync::LazyLock;
use std::thread;

/// With fewer cores, a handoff to another thread costs more than it gains.
const MIN_SPARE_CORES: usize = 4;

/// Decides whether work that need not wait for its stage gets other threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cores {
    /// Stages share threads, and a leader sends fewer messages.
    Few,
    /// Stages overlap wherever they can.
    Spare,
}

impl Cores {
    /// Those of this process, as of the first call.
    pub fn available() -> Cores {
        static COUNT: LazyLock<usize> =
            LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));
        if *COUNT < MIN_SPARE_CORES { Cores::Few } else { Cores::Spare }
    }
}
