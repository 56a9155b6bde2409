//! The instances that are checked. Each has the features that interact, because one with all of them is too large.

use crate::election::Election;
use crate::replication::{Budget, Replication};

fn three_voters(budget: Budget) -> Replication {
    Replication { members: 3, voters: 0b111, budget, ..Replication::default() }
}

/// Commits at followers and early apply, with writes that a crash loses.
pub(crate) fn commits() -> Replication {
    let budget = Budget { elections: 1, entries: 1, crashes: 1, ..Budget::default() };
    Replication { has_announcements: true, has_slow_disks: true, ..three_voters(budget) }
}

pub(crate) fn reads() -> Replication {
    let budget = Budget { elections: 1, entries: 1, ..Budget::default() };
    Replication { has_read: true, ..commits() }.with(budget)
}

pub(crate) fn resends() -> Replication {
    three_voters(Budget {
        elections: 1,
        sends: 2,
        snapshots: 1,
        rejections: 1,
        entries: 1,
        ..Budget::default()
    })
}

/// A learner becomes the fourth voter.
pub(crate) fn promotion() -> Replication {
    let budget = Budget { elections: 1, ..Budget::default() };
    Replication { members: 4, new_voters: Some(0b1111), has_slow_disks: false, ..reads() }.with(budget)
}

/// The first leader is removed.
pub(crate) fn removal() -> Replication {
    Replication { new_voters: Some(0b110), has_slow_disks: false, ..reads() }
}

pub(crate) fn lost_log() -> Replication {
    let budget = Budget { elections: 2, entries: 1, lost_logs: 1, ..Budget::default() };
    Replication { has_announcements: true, ..three_voters(budget) }
}

/// The leader is gone.
pub(crate) fn failover(voters: usize) -> Election {
    Election { voters, hearing: 0, is_slow: false, without: None }
}

/// The leader lives, and just enough followers for a quorum hear it.
pub(crate) fn bad_links(voters: usize) -> Election {
    Election { voters, hearing: voters / 2, is_slow: true, without: None }
}

pub(crate) fn small() -> Vec<(&'static str, Replication)> {
    vec![
        ("commits", commits()),
        ("reads", reads()),
        ("resends", resends()),
        ("promotion", promotion()),
        ("removal", removal()),
        ("lost log", lost_log()),
    ]
}

pub(crate) fn large() -> Vec<(&'static str, Replication)> {
    let two_elections = |model: Replication| model.with(Budget { elections: 2, ..model.budget });
    let one_crash = |model: Replication| model.with(Budget { crashes: 1, ..model.budget });
    vec![
        ("commits", two_elections(commits())),
        ("reads", Replication { has_slow_votes: true, ..one_crash(reads()) }),
        ("resends", Replication { has_announcements: true, ..one_crash(resends()) }),
        (
            "resends twice",
            three_voters(Budget { elections: 2, sends: 3, rejections: 1, ..Budget::default() }),
        ),
        ("promotion", one_crash(promotion())),
        ("removal", Replication { has_slow_disks: true, ..one_crash(removal()) }),
        ("lost log", Replication { has_slow_votes: true, has_read: true, ..lost_log() }),
    ]
}

impl Replication {
    fn with(self, budget: Budget) -> Replication {
        Replication { budget, ..self }
    }
}
