//! Election timeouts drawn from a seed. They stay well below twice the configured timeout, so that the election and the
//! first write after it also fit into that time.

/// Draws a new election timeout whenever the term, role or leader changes.
pub(crate) struct Jitter {
    seed: u64,
    election_ticks: usize,
    seen: Situation,
    draws: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Situation {
    term: u64,
    role: u8,
    leader: u64,
}

impl Jitter {
    pub(crate) fn new(seed: u64, election_ticks: usize) -> Jitter {
        Jitter { seed, election_ticks, seen: Situation::default(), draws: 0 }
    }

    pub(crate) fn timeout(&mut self, term: u64, role: u8, leader: u64) -> usize {
        let situation = Situation { term, role, leader };
        if self.seen != situation {
            self.seen = situation;
            self.draws += 1;
        }
        let spread = (self.election_ticks as u64 * 2 / 3).max(2);
        let drawn = mix(self.seed ^ mix(self.draws)) % spread;
        self.election_ticks + drawn as usize
    }
}

/// The finalizer of splitmix64: neighboring inputs give unrelated outputs.
fn mix(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
