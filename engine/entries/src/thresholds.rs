//! The sizes and counts that choose a path through a start. The model in `replication/src/startup/tests.rs` takes each
//! path, and draws the [`Limits`](crate::Limits) too.

base::thresholds! {
    /// The data in one write of a new log, unless a single entry is larger. A start cannot complete a list of members
    /// that a crash has cut short, so all values leave room for that list.
    MAX_BOOTSTRAP_BATCH_BYTES: usize = 1 << 20, shrunk = 4 << 10..=16 << 10;
    /// The least `Limits::lag_bytes` for any memory. A longer log is read twice, and the state is stored meanwhile.
    MIN_LAG_BYTES: u64 = 8 << 20, shrunk = 1 << 10..=256 << 10;
    /// The replay prefetches this many entries at a time.
    REPLAY_PREFETCH_ENTRIES: usize = 64, shrunk = 1..=8;
    /// After this many writes without space, the replay stops storing the state. A checkpoint may still fit when the
    /// database cannot grow, so one or two such writes prove nothing.
    MAX_FAILED_WRITES: u32 = 4, shrunk = 3..=4;
}
