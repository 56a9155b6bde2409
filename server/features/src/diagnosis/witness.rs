//! What a member reports about its witness, in the words that all tools and the log use.

use chrono::DateTime;
use server_base::admin_api::gravenpb::witness_view::Problem;
use server_base::admin_api::gravenpb::{MemberFacts, WitnessFacts, WitnessView};

use crate::diagnosis::words::sentence;

/// A state of a member that has a witness. Several may hold at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessState {
    /// It leads, and commits without its peer.
    Alone,
    /// It has no leader, and gets no vote because its peer may have later writes.
    Refused,
    /// It cannot read or write the record in time, or cannot store what it has read.
    Unreachable,
    /// It does not trust the record.
    Changed,
}

impl WitnessState {
    const ALL: [WitnessState; 4] = [Self::Alone, Self::Refused, Self::Unreachable, Self::Changed];

    /// The states that hold.
    pub fn of(view: &WitnessView) -> Vec<WitnessState> {
        Self::ALL.into_iter().filter(|state| state.holds(witness_facts(view))).collect()
    }

    pub(crate) fn is_in(self, facts: &MemberFacts) -> bool {
        facts.witness.is_some_and(|witness| self.holds(witness))
    }

    fn holds(self, witness: WitnessFacts) -> bool {
        match self {
            Self::Alone => witness.is_alone,
            Self::Refused => witness.is_refused,
            Self::Unreachable => witness.is_unreachable,
            Self::Changed => witness.is_changed,
        }
    }

    /// The same text for every member, without a capital and a period.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Alone => "this member is alone, so its writes have one copy",
            Self::Refused => "this member refuses to lead, because the other member may have later writes",
            Self::Unreachable => "the witness is unreachable, so no member can go alone",
            Self::Changed => "the witness has been changed, so no member can go alone",
        }
    }

    /// The summary with the details of `view`, which may have any characters.
    pub fn cause(self, view: &WitnessView) -> String {
        match self {
            Self::Alone => self.summary().to_owned(),
            Self::Refused => format!("{}. It has {}", self.summary(), data_of_member(view)),
            Self::Unreachable if view.problem() == Problem::LocalDisk => view.problem_text.clone(),
            Self::Unreachable | Self::Changed => {
                let details = view.problem_text.trim_start_matches("the witness is unreachable: ");
                format!("{} ({details})", self.summary())
            }
        }
    }

    /// What to do, as sentences.
    pub fn remedy(self, view: &WitnessView) -> String {
        match self {
            Self::Alone | Self::Refused => self.general_remedy().to_owned(),
            Self::Unreachable | Self::Changed => sentence(&view.remedy),
        }
    }

    pub(crate) fn general_remedy(self) -> &'static str {
        match self {
            Self::Alone => {
                "Start, reconnect or replace the other member, and keep this one running until it has caught up."
            }
            Self::Refused => {
                "Start or reconnect the other member. If it is lost for good, restore a backup that has its later writes; \
                 `gravenutl witness force --dry-run --data-dir DIR` checks the backup. Otherwise give them up: run \
                 `gravenutl witness force --data-dir DIR` on this member's machine. If both members refuse, bring back \
                 the latest disk, or stop one and force the other."
            }
            Self::Unreachable => {
                "Check the witness's store, the network and the --witness flags. `gravenctl witness status` has the \
                 error."
            }
            Self::Changed => {
                "`gravenctl witness status` says what has changed. While both members run, replace the witness: \
                 `gravenctl witness remove`, then `gravenctl witness add URL`."
            }
        }
    }
}

/// The part of a member's view that its facts have.
pub fn witness_facts(view: &WitnessView) -> WitnessFacts {
    let is_unreachable = matches!(view.problem(), Problem::Unreachable | Problem::LocalDisk);
    WitnessFacts {
        is_alone: view.is_alone,
        is_refused: view.waits_for != 0,
        is_unreachable,
        is_changed: view.problem() != Problem::None && !is_unreachable,
    }
}

/// The copies of a new write. 0 if no member has a leader.
pub fn witness_copies(members: &[WitnessView]) -> u8 {
    let records_alone = |view: &WitnessView| view.record.is_some_and(|record| record.alone != 0);
    // A follower's record may be some seconds old, so it counts only if the leader has not responded.
    let is_alone = match members.iter().find(|view| view.responded && view.leader == view.member_id) {
        // Until the leader has written its return, its peer could not take over.
        Some(leader) => leader.is_alone || (leader.problem() == Problem::None && records_alone(leader)),
        None if members.iter().all(|view| view.leader == 0) => return 0,
        None => members.iter().any(records_alone),
    };
    // A member that follows nobody, or another leader, may have gone alone or may lack entries.
    let responses = || members.iter().filter(|view| view.responded);
    let is_unsettled = responses()
        .any(|view| view.alone_from_index != 0 || responses().any(|other| other.leader != view.leader));
    if is_alone || is_unsettled { 1 } else { 2 }
}

/// Whether each of these members has tested the witness, and can use it. With two copies, either may then be lost.
pub fn is_witness_ok(members: &[WitnessView]) -> bool {
    members.iter().all(|view| view.problem() == Problem::None && view.record_age_ms > 0)
}

/// Up to where a member without a leader has the data. The end of its log may have a few more writes.
pub fn data_of_member(view: &WitnessView) -> String {
    let time = DateTime::from_timestamp_millis(view.complete_at_ms).filter(|_| view.complete_at_ms > 0);
    let time = time.map(|time| format!(", with every write until {}", time.format("%Y-%m-%d %H:%M:%S UTC")));
    format!("the data up to revision {}{}", view.revision, time.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_states_the_revision_and_the_time_if_it_is_known() {
        let cause = |complete_at_ms| {
            let view = WitnessView { waits_for: 2, revision: 17, complete_at_ms, ..WitnessView::default() };
            assert_eq!(WitnessState::of(&view), [WitnessState::Refused]);
            WitnessState::Refused.cause(&view)
        };
        assert!(cause(90_061_999).ends_with("revision 17, with every write until 1970-01-02 01:01:01 UTC"));
        assert!([0, i64::MAX].map(cause).iter().all(|cause| cause.ends_with("up to revision 17")));
    }

    #[test]
    fn the_details_do_not_repeat_the_summary() {
        let view =
            WitnessView { problem_text: "the witness is unreachable: timeout".into(), ..Default::default() };
        assert!(WitnessState::Unreachable.cause(&view).ends_with("can go alone (timeout)"));
    }

    #[test]
    fn every_untrusted_record_counts_as_changed() {
        let states = |problem: Problem| {
            WitnessState::of(&WitnessView { problem: problem.into(), ..Default::default() })
        };
        for problem in
            [Problem::Missing, Problem::Malformed, Problem::Foreign, Problem::Older, Problem::Retired]
        {
            assert_eq!(states(problem), [WitnessState::Changed]);
        }
        assert_eq!(states(Problem::Unreachable), [WitnessState::Unreachable]);
        assert_eq!(states(Problem::LocalDisk), [WitnessState::Unreachable]);
        assert!(states(Problem::None).is_empty());
    }
}
