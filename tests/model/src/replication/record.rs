//! The witness's record, and the store that changes it by compare-and-swap.

use super::{MAX_MEMBERS, Members, Replication};
use crate::rules::Rule;

/// The term and the index of an entry.
pub(super) type Position = (u8, u8);

/// `vote` and `alone` have at most one member each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) term: u8,
    vote: Members,
    pub(super) alone: Members,
    pub(super) mark: Position,
    writer: Site,
}

/// Stands for the process that writes: within a site, only one process leads in a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Site {
    #[default]
    Original,
    Clone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Operation {
    Vote,
    GoAlone,
    Return,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) operation: Operation,
    pub(super) term: u8,
    /// The end of a candidate's log, or a leader's mark.
    pub(super) position: Position,
    pub(super) site: Site,
}

pub(super) enum Decision {
    Refuse,
    /// Only without rule alone-always-writes.
    Grant,
    Write(Record),
}

/// The store has no versions, so that the number of writes needs no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Store {
    pub(super) record: Record,
    /// For each member, a request that can take effect until that member's next write. It stands for one that has not
    /// started, that is retried after a conflict, or whose compare-and-swap was abandoned in flight. Of several in
    /// flight at most one can succeed, so it is enough to keep any one.
    pub(super) delayed: [Option<Request>; MAX_MEMBERS],
}

impl Replication {
    pub(super) fn decide(&self, record: Record, id: usize, request: Request) -> Decision {
        let Request { operation, term, position, site: writer } = request;
        let member = 1 << id;
        let is_deposed = record.term > term || record.term == term && record.vote & !member != 0;
        match operation {
            Operation::Vote => {
                let is_new_term = term > record.term || !self.follows(Rule::WitnessVotesOnce);
                if is_new_term && self.accepts_log(record, id, position) {
                    Decision::Write(Record { term, vote: member, writer, ..record })
                } else {
                    Decision::Refuse
                }
            }
            _ if record.term == term && record.writer != writer && self.follows(Rule::OneWriterPerTerm) => {
                Decision::Refuse
            }
            _ if is_deposed && self.follows(Rule::AloneYieldsToLaterTerm) => Decision::Refuse,
            Operation::GoAlone
                if (record.term, record.alone) == (term, member)
                    && !self.follows(Rule::AloneAlwaysWrites) =>
            {
                Decision::Grant
            }
            Operation::GoAlone => {
                Decision::Write(Record { term, vote: member, alone: member, mark: position, writer })
            }
            Operation::Return => {
                Decision::Write(Record { term, vote: member, alone: 0, mark: position, writer })
            }
        }
    }

    /// Merges states that differ only in a delayed request that will always be refused.
    pub(super) fn forget_refused_requests(&self, store: &mut Store) {
        for (id, delayed) in store.delayed.iter_mut().enumerate() {
            delayed.take_if(|request| {
                request.term <= store.record.term
                    && matches!(self.decide(store.record, id, *request), Decision::Refuse)
            });
        }
    }

    /// Whether the witness would vote for this member and its log in a new term.
    pub(super) fn accepts_log(&self, record: Record, id: usize, last: Position) -> bool {
        let has_all_commits = record.alone & !(1 << id) == 0 || last.0 > record.mark.0;
        (last >= record.mark || !self.follows(Rule::VoteNeedsMark))
            && (has_all_commits || !self.follows(Rule::VoteNeedsAlone))
    }
}
