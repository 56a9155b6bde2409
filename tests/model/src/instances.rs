//! The instances that are checked. Each has the features that interact, because one with all of them is too large.

use crate::election::Election;
use crate::replication::{Budget, Members, Replication, WITNESSES};

pub(crate) const A: Members = 1;
pub(crate) const B: Members = 1 << 1;
pub(crate) const C: Members = 1 << 2;
pub(crate) const W: Members = WITNESSES[0];
const NEW_W: Members = WITNESSES[1];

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
    Replication { members: 4, changes: &[0b1111], has_slow_disks: false, ..reads() }.with(budget)
}

/// The first leader is removed.
pub(crate) fn removal() -> Replication {
    Replication { changes: &[0b110], has_slow_disks: false, ..reads() }
}

pub(crate) fn lost_log() -> Replication {
    let budget = Budget { elections: 2, entries: 1, lost_logs: 1, ..Budget::default() };
    Replication { has_announcements: true, ..three_voters(budget) }
}

fn with_witness(budget: Budget) -> Replication {
    Replication { members: 2, voters: A | B | W, budget, ..Replication::default() }
}

/// Two members and a witness. The number of writes to the record has no bound in any instance.
pub(crate) fn pair() -> Replication {
    with_witness(Budget { elections: 1, entries: 1, ..Budget::default() })
}

pub(crate) fn pair_commits() -> Replication {
    Replication { members: 2, voters: A | B | W, ..commits() }
}

pub(crate) fn pair_elections() -> Replication {
    Replication { has_slow_disks: true, ..two_elections(pair()) }
}

/// Members crash in an election.
pub(crate) fn pair_crashes() -> Replication {
    pair_elections().with(Budget { elections: 2, crashes: 1, ..Budget::default() })
}

pub(crate) fn pair_reads() -> Replication {
    Replication { members: 2, voters: A | B | W, has_slow_disks: false, ..reads() }
}

fn pair_resends() -> Replication {
    with_witness(Budget { entries: 0, ..resends().budget })
}

fn pair_lost_log() -> Replication {
    with_witness(Budget { lost_logs: 1, ..pair().budget })
}

pub(crate) fn restored_disk() -> Replication {
    Replication { has_restored_disk: true, ..pair() }
}

pub(crate) fn restored_record() -> Replication {
    Replication { has_restored_record: true, ..pair() }
}

pub(crate) fn clones() -> Replication {
    Replication { has_clones: true, ..pair() }
}

pub(crate) fn forcing() -> Replication {
    Replication { has_forcing: true, ..pair() }
}

fn with_changes(members: usize, voters: Members, changes: &'static [Members]) -> Replication {
    let budget = Budget { elections: 1, ..Budget::default() };
    Replication { members, voters, changes, budget, ..Replication::default() }
}

/// The first leader is removed, and a learner takes its place.
pub(crate) fn member_replacement() -> Replication {
    with_changes(3, A | B | W, &[B | W, B | C | W])
}

/// The same for the first follower.
pub(crate) fn follower_replacement() -> Replication {
    with_changes(3, A | B | W, &[A | W, A | C | W])
}

/// The witness is removed, and another one is added.
fn witness_replacement() -> Replication {
    with_changes(2, A | B | W, &[A | B, A | B | NEW_W])
}

/// The witness is removed, and a third member is added.
fn growth() -> Replication {
    with_changes(3, A | B | W, &[A | B, A | B | C])
}

fn two_elections(model: Replication) -> Replication {
    model.with(Budget { elections: 2, ..model.budget })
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
        ("pair", pair()),
        ("pair commits", pair_commits()),
        ("pair reads", pair_reads()),
        ("pair resends", pair_resends()),
        ("pair lost log", pair_lost_log()),
        ("restored disk", restored_disk()),
        ("restored record", restored_record()),
        ("clones", clones()),
        ("forcing", forcing()),
        ("member replacement", member_replacement()),
        ("witness replacement", witness_replacement()),
    ]
}

pub(crate) fn large() -> Vec<(&'static str, Replication)> {
    let one_crash = |model: Replication| model.with(Budget { crashes: 1, ..model.budget });
    let with_reads = |model| Replication { has_read: true, has_announcements: true, ..model };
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
        ("pair elections", pair_elections()),
        ("pair crashes", pair_crashes()),
        ("pair reads", Replication { has_slow_disks: true, ..one_crash(pair_reads()) }),
        ("pair votes", Replication { has_slow_votes: true, ..pair_reads() }),
        ("pair resends", Replication { has_announcements: true, ..one_crash(pair_resends()) }),
        ("pair lost log", two_elections(pair_lost_log())),
        ("pair lost log and reads", with_reads(pair_lost_log())),
        ("restored disk", Replication { has_slow_disks: true, ..restored_disk() }),
        ("restored disk and reads", with_reads(restored_disk())),
        ("follower replacement", one_crash(follower_replacement())),
        ("witness replacement", with_reads(witness_replacement())),
        ("clones and reads", Replication { has_read: true, ..clones() }),
        ("growth", growth()),
        ("restored record", Replication { has_read: true, ..restored_record() }),
        ("member removal", with_reads(two_elections(with_changes(2, A | B | W, &[B | W])))),
        ("witness addition", two_elections(with_changes(2, A | B, &[A | B | W]))),
        ("witness removal", two_elections(with_changes(2, A | B | W, &[A | B]))),
    ]
}

impl Replication {
    fn with(self, budget: Budget) -> Replication {
        Replication { budget, ..self }
    }
}
