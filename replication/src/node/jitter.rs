//! Election timeouts drawn from a seed. They stay well below twice the configured timeout, so that the election and the
//! first write after it also fit into that time.

/// Draws a new election timeout whenever the term, role or leader changes.
pub(crate) struct Jitter {
    seed: u64,
    election_ticks: usize,
    seen: (u64, u8, u64),
    draws: u64,
}

impl Jitter {
    pub(crate) fn new(seed: u64, election_ticks: usize) -> Jitter {
        Jitter { seed, election_ticks, seen: (0, 0, 0), draws: 0 }
    }

    pub(crate) fn timeout(&mut self, term: u64, role: u8, leader: u64) -> usize {
        if self.seen != (term, role, leader) {
            self.seen = (term, role, leader);
            self.draws += 1;
        }
        let drawn = mix(self.seed ^ mix(self.draws)) % (self.election_ticks as u64 * 2 / 3).max(2);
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
