//! What must hold at the end of every step, before a batch is applied, and before an output is written.

use entries::{Error, HardState, Position, ReplicatedState};

use super::RaftCore;
use crate::node::ready::Persist;
use crate::queue::Inputs;

impl<S: ReplicatedState> RaftCore<S> {
    /// The rules without which a client could see a write that is lost later. Only early apply passes the commit index.
    pub(super) fn check_apply(&self) -> Result<(), Error> {
        let RaftCore { node, apply, .. } = self;
        let published = apply.publishing.unwrap_or(apply.published).index;
        let last_queued = apply.next_index() - 1;
        require(published <= apply.started.index, "only applied entries are published")?;
        require(published <= node.commit(), "only committed entries are published")?;
        require(last_queued <= node.commit() || node.is_only_member(), "only a sole member applies early")?;
        require(last_queued <= node.last_index(), "the apply stage gets entries of the log")
    }

    /// An error halts the member, in every build.
    pub(super) fn check_safety(&self) -> Result<(), Error> {
        let node = &self.node;
        self.log_rules.check()?;
        self.check_apply()?;
        require(node.commit() <= node.last_index(), "the log has the committed entries")?;
        require(node.durable_index() <= node.last_index(), "the log has the durable entries")?;
        require(self.storage.agrees_with_wal(), "the storage and the log count the same writes")?;
        let are_reads_current = !self.local_reads.permitted() || (node.is_leader() && node.is_only_member());
        require(are_reads_current, "only a sole member that leads reads without ReadIndex")
    }

    /// The core's own bookkeeping.
    pub(super) fn assert_invariants(&self, inputs: &Inputs<S::Ticket>) {
        let RaftCore { node, apply, .. } = self;
        let is_applying = self.state.is_borrowed();

        // The step has left nothing half done.
        assert!(!self.shutdown.is_finished, "a member that has finished does not step");
        assert!(inputs.is_empty(), "a step takes all inputs");
        assert!(!node.has_staged(), "a step proposes all that it stages");
        assert!(self.outgoing.messages.is_empty(), "a step sends its messages");
        assert_eq!(self.leader.current, node.leadership(), "a step reports a new leader");

        // The apply stage.
        assert!(is_applying || apply.publishing.is_none(), "only a running batch publishes");
        assert!(is_applying || !apply.is_running_short, "only a running batch holds proposals");
        assert!(apply.len() > 0 || apply.bytes == 0, "an empty apply queue has no bytes");
        assert!(is_applying || !apply.members_changed, "the transport knows the published members");
        assert!(
            is_applying || apply.needs_publish || apply.published == apply.started,
            "applied entries are published, or will be"
        );

        // The log stage.
        let next_output = self.outgoing.after_write.front().map_or(u64::MAX, |(output, _)| *output);
        assert!(next_output > self.storage.durable_output(), "no message waits for a durable write");
    }
}

/// Raft's rules for its stored state. It follows the outputs, each of which must continue the earlier ones.
pub(super) struct LogRules {
    hard_state: HardState,
    last: Position,
    broken: Option<&'static str>,
}

impl LogRules {
    /// For a log that ends at `last`.
    pub(super) fn new(hard_state: HardState, last: Position) -> LogRules {
        // The rules are for new outputs, whatever the disk had.
        let last = Position { term: last.term.min(hard_state.term), ..last };
        LogRules { hard_state, last, broken: None }
    }

    /// Whether an output may be written, and its messages sent. After the first that may not, none may, and the step
    /// fails.
    pub(super) fn accept(&mut self, persist: &Persist) -> bool {
        if self.broken.is_none() {
            self.broken = self.advance(persist).err();
        }
        self.broken.is_none()
    }

    /// Like [`LogRules::accept`], for a snapshot at `at` that replaces the log.
    pub(super) fn restart(&mut self, hard_state: HardState, at: Position) -> Result<(), Error> {
        self.last = at;
        self.accept(&Persist { hard_state: Some(hard_state), ..Persist::default() });
        self.check()
    }

    fn check(&self) -> Result<(), Error> {
        self.broken.map_or(Ok(()), |rule| Err(Error::SafetyViolation { rule }))
    }

    fn advance(&mut self, persist: &Persist) -> Result<(), &'static str> {
        let rule = |holds: bool, rule| if holds { Ok(()) } else { Err(rule) };
        let old = self.hard_state;
        let new = persist.hard_state.unwrap_or(old);
        rule(new.term >= old.term, "the term never decreases")?;
        rule(new.term > old.term || old.vote == 0 || new.vote == old.vote, "a member votes once in a term")?;
        rule(new.commit >= old.commit, "the commit index never decreases")?;
        let needs_write = (new.term, new.vote) != (old.term, old.vote) || !persist.entries.is_empty();
        rule(!(needs_write && persist.can_wait), "only a commit index waits for a later write")?;

        let mut last = self.last;
        if let Some(first) = persist.entries.first() {
            rule(first.index > old.commit, "no committed entry is replaced")?;
            if first.index <= last.index {
                // The term before a replaced entry is not known here.
                last = Position { index: first.index - 1, term: 0 };
            }
        }
        for entry in &persist.entries {
            rule(entry.index == last.index + 1, "the log has no gaps")?;
            rule(
                (last.term..=new.term).contains(&entry.term),
                "the terms of entries rise up to the current one",
            )?;
            last = entry.position();
        }
        rule(new.commit <= last.index, "the log has the committed entries")?;
        self.hard_state = new;
        self.last = last;
        Ok(())
    }
}

fn require(holds: bool, rule: &'static str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(Error::SafetyViolation { rule }) }
}

#[cfg(test)]
mod tests {
    use entries::{Entry, EntryKind};

    use super::*;

    #[test]
    fn an_output_that_breaks_a_rule_of_the_log_stops_all_later_ones() {
        // The log ends with entry 9 of term 4. The member has voted for 1 in term 5, and entry 7 is committed.
        let cases: [(_, &[(u64, u64)], _, &str); 13] = [
            ([5, 1, 9], &[], true, ""),
            ([6, 2, 11], &[(10, 4), (11, 6)], false, ""),
            ([5, 1, 8], &[(8, 5)], false, ""),
            ([4, 1, 7], &[], false, "term never"),
            ([5, 2, 7], &[], false, "votes once"),
            ([5, 0, 7], &[], false, "votes once"),
            ([5, 1, 6], &[], true, "commit index never"),
            ([6, 0, 7], &[], true, "waits"),
            ([5, 1, 7], &[(7, 5)], false, "no committed entry"),
            ([5, 1, 7], &[(11, 5)], false, "no gaps"),
            ([5, 1, 7], &[(10, 3)], false, "terms of entries"),
            ([5, 1, 7], &[(10, 6)], false, "terms of entries"),
            ([5, 1, 9], &[(8, 5)], false, "has the committed"),
        ];
        for ([term, vote, commit], positions, can_wait, expected) in cases {
            let mut rules =
                LogRules::new(HardState { term: 5, vote: 1, commit: 7 }, Position { index: 9, term: 4 });
            let entry = |&(index, term)| Entry { index, term, kind: EntryKind::Proposal, data: "".into() };
            let entries = positions.iter().map(entry).collect();
            let persist = Persist { entries, hard_state: Some(HardState { term, vote, commit }), can_wait };
            assert_eq!(rules.accept(&persist), expected.is_empty(), "{persist:?}");
            assert_eq!(rules.accept(&Persist::default()), expected.is_empty());
            assert!(rules.broken.unwrap_or_default().contains(expected), "{:?}", rules.broken);
        }
    }
}
