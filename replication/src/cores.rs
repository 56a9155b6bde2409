//! Whether a member has cores for more threads than a write needs.

use threads::CoreCount;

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
    /// The mode for this many cores.
    pub fn of(count: CoreCount) -> Cores {
        if count.get() < MIN_SPARE_CORES { Cores::Few } else { Cores::Spare }
    }

    /// The mode's name in the log.
    pub fn name(self) -> &'static str {
        match self {
            Cores::Few => "few-cores",
            Cores::Spare => "many-cores",
        }
    }
}
