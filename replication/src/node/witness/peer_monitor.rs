//! Decides when a leader goes alone, and when it returns. A wrong decision costs time or a write to the record, and
//! nothing else. Times are in ticks.

/// A return that lasts fewer election timeouts doubles the wait before the next one.
const MIN_TOGETHER_ELECTIONS: u64 = 10;
/// The longest wait before a return, in election timeouts, for a peer that was silent and for one that was slow.
const MAX_SILENT_WAIT_ELECTIONS: u64 = 2;
const MAX_SLOW_WAIT_ELECTIONS: u64 = 30;

/// Why a leader goes alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    NoPeer,
    WasAlone,
    Gone,
    Silent,
    Slow,
    DiskFull,
}

impl Cause {
    pub(super) fn text(self) -> &'static str {
        match self {
            Cause::NoPeer => "no other member votes",
            Cause::WasAlone => "this member was alone before its election",
            Cause::Gone => "the other member's process has ended",
            Cause::Silent => "the other member does not respond",
            Cause::Slow => "the other member does not acknowledge entries in time",
            Cause::DiskFull => "the other member's disk is full",
        }
    }
}

#[derive(Default)]
pub(super) struct PeerMonitor {
    election_ticks: u64,
    /// The last message as a leader, a follower or a voter. It counts across terms.
    last_heard: u64,
    is_gone: bool,
    pub(super) is_disk_full: bool,
    /// An index that is durable here and that the peer must acknowledge next, and since when.
    target: u64,
    target_since: u64,
    /// The peer has responded and acknowledged promptly since then.
    steady_since: u64,
    /// How long it must be steady before a return.
    wait: u64,
    last_return: Option<u64>,
}

impl PeerMonitor {
    pub(super) fn new(election_ticks: u64) -> PeerMonitor {
        PeerMonitor { election_ticks, ..PeerMonitor::default() }
    }

    /// A tick may follow a message at once, so one tick of silence means nothing.
    fn timeout(&self) -> u64 {
        (self.election_ticks / 2).max(2)
    }

    fn prompt_ticks(&self) -> u64 {
        (self.election_ticks / 4).max(1)
    }

    pub(super) fn on_heard(&mut self, now: u64) {
        self.last_heard = now;
        self.is_gone = false;
    }

    pub(super) fn on_gone(&mut self) {
        self.is_gone = true;
    }

    /// For a new leader, or a new membership.
    pub(super) fn reset_progress(&mut self, now: u64) {
        self.target = 0;
        self.target_since = now;
        self.steady_since = now;
    }

    /// For each tick of a leader. Returns whether the peer is steady enough for a return.
    pub(super) fn tick(&mut self, now: u64, matched: u64, durable: u64) -> bool {
        let is_late = now - self.last_heard.min(self.target_since) > self.prompt_ticks();
        if is_late || self.is_gone || self.is_disk_full {
            self.steady_since = now;
        }
        if matched < self.target {
            return false;
        }
        self.target = durable;
        self.target_since = now;
        now - self.steady_since >= self.wait.max(self.prompt_ticks())
    }

    pub(super) fn steady_elections(&self, now: u64) -> u64 {
        (now - self.steady_since) / self.election_ticks
    }

    pub(super) fn cause(&self, now: u64, matched: u64) -> Option<Cause> {
        if self.is_gone {
            Some(Cause::Gone)
        } else if self.is_disk_full {
            Some(Cause::DiskFull)
        } else if now - self.last_heard >= self.timeout() {
            Some(Cause::Silent)
        } else {
            (matched < self.target && now - self.target_since >= self.timeout()).then_some(Cause::Slow)
        }
    }

    /// Records a write that goes alone.
    pub(super) fn on_alone(&mut self, now: u64, cause: Cause) {
        let Some(last_return) = self.last_return.take() else { return };
        let max_elections = match cause {
            _ if now - last_return >= MIN_TOGETHER_ELECTIONS * self.election_ticks => 0,
            Cause::NoPeer | Cause::WasAlone | Cause::Gone => 0,
            Cause::Silent => MAX_SILENT_WAIT_ELECTIONS,
            Cause::Slow | Cause::DiskFull => MAX_SLOW_WAIT_ELECTIONS,
        };
        self.wait = (2 * self.wait).max(self.election_ticks).min(max_elections * self.election_ticks);
    }

    pub(super) fn on_return(&mut self, now: u64) {
        self.last_return = Some(now);
    }
}
