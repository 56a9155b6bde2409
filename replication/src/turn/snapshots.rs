//! Whole states, to and from peers.
//!
//! A state that was received takes effect in four durable steps: a mark that names its place; the state, in place of the
//! old one; the log, begun anew at that place; the mark's removal. Only then is the leader told. A crash before the
//! second step leaves the member as it was. After it, the mark tells the next start that the state is rightly ahead of
//! the log, and that start takes the remaining steps.

use mutants::{Mutant, mutated};

use super::Turns;
use crate::Error;
use crate::inspect::Dropped;
use crate::marks::Mark;
use crate::membership::Membership;
use crate::peers::Offer;
use crate::ready::{Output, Persist};
use crate::state_machine::{Refused, Snapshot, StateMachine};

impl<S: StateMachine> Turns<S> {
    /// Installs it if the node needs it.
    pub(super) fn consider(&mut self, offer: Offer) -> Result<(), Error> {
        let Offer { from, term, snapshot } = offer;
        let snapshot = *snapshot.downcast::<Snapshot<S::Received>>().expect("`Peers` takes no other type");
        self.work()?;
        let has_room = self.unstored.is_none()
            && self.storage.await_space()?
            && self.marks.set_if_room(Mark::Installing(snapshot.at))?;
        let stepped = match Membership::decode(&snapshot.conf_state) {
            _ if !has_room => Err(Dropped::NoSpace),
            Ok(membership) => self.node.step_snapshot(from, term, snapshot.at, membership),
            Err(_) => Err(Dropped::Membership),
        };
        match stepped.map(|()| self.node.ready()) {
            Ok(Some(output)) if output.install.is_some() => return self.install(snapshot, output),
            Ok(Some(output)) => _ = self.carry_out(output)?,
            Ok(None) => {}
            Err(why) => self.note_dropped(from, why),
        }
        self.marks.end_installing()
    }

    fn install(&mut self, snapshot: Snapshot<S::Received>, mut output: Output) -> Result<(), Error> {
        let at = snapshot.at;
        assert!(output.install == Some(at) && output.persist.entries.is_empty(), "nothing was stepped since");
        if let Some(leadership) = output.leadership.take() {
            self.tell_leadership(leadership);
        }
        // Whether they are in that state, nobody here can tell.
        self.give_up_all(Refused::LeaderChanged);
        self.publish();
        self.state.install(snapshot);
        if self.state.applied() != at {
            return Err(Error::NotInstalled { index: at.index });
        }
        self.storage.begin_anew(at, Vec::new(), self.node.hard_state())?;
        self.marks.end_installing()?;
        if !mutated(Mutant::OldIndexAfterSnapshot) {
            self.applied = at;
        }
        (self.dirty, self.members_changed) = (true, true);
        self.carry_out(Output { persist: Persist { can_wait: true, ..Persist::default() }, ..output })?;
        self.node.applied(at.index);
        Ok(())
    }

    /// Everything applied is published, so the state is at least as far as raft takes it to be.
    pub(super) fn send_snapshots(&mut self) {
        for (to, term) in self.snapshots.drain(..) {
            if self.node.is_leader() && self.node.term() == term {
                self.transport.send_snapshot(to, term, self.state.save());
            }
        }
    }
}
