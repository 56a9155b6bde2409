//! Finds out whether large appends were lost, without sending them again.
//!
//! Raft assumes a loss whenever a follower responds to a heartbeat while appends to it are paused. It then repeats the
//! probe, or sends one more append than the window allows. On a slow link that queues ten megabytes a second behind the
//! append that is still on its way. So if the appends are large, an empty one is sent instead. Appends stay in order,
//! so the response shows what has become of the earlier ones:
//!
//! | the empty append follows | the earlier ones have arrived | they were lost |
//! |---|---|---|
//! | a probe | the probe's response comes first, and ends the probing | it is acknowledged, and the probe is repeated |
//! | a full window | it is acknowledged | it is rejected, and raft begins to probe |

use super::Node;
use crate::node::outbound::MAX_MESSAGE_BYTES;
use crate::node::raft_rs::{Progress, ProgressState, RaftError, RaftMessage};
use crate::transport::{Message, MessageKind};

/// A probe for which [`Message::is_large`] holds, until it has a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LargeProbe {
    /// The index before its entries.
    index: u64,
    /// An empty append has been sent after it.
    is_followed: bool,
}

impl Node {
    /// Call it with the messages of each output.
    pub(in crate::node) fn record_probes(&mut self, messages: &[Message]) {
        for message in messages.iter().filter(|message| message.kind == MessageKind::Append) {
            if self.is_probing(message.to)
                && let Some(follower) = self.followers.get_mut(&message.to)
            {
                follower.large_probe =
                    message.is_large().then_some(LargeProbe { index: message.index, is_followed: false });
            }
        }
    }

    /// A follower that was paused answers the heartbeats of hundreds of reads at once. So only the first response of
    /// each tick makes the leader send to a follower whose appends are paused.
    pub(in crate::node) fn step_heartbeat_response(
        &mut self,
        response: RaftMessage,
    ) -> Result<(), RaftError> {
        let from = response.from;
        let now = self.ticks;
        let is_paused = |progress: &Progress| {
            response.term == self.term()
                && (progress.awaits_probe || (progress.is_window_full && self.has_large_backlog(progress)))
        };
        let Some(progress) = self.raft.progress(from).filter(is_paused) else {
            return self.raft.step(response);
        };
        let empty = self.empty_append(from, progress.next - 1);
        let Some(follower) = self.followers.get_mut(&from) else { return self.raft.step(response) };
        if follower.last_probe == Some(now) {
            return self.raft.step_without_append(response);
        }
        follower.last_probe = Some(now);

        // Raft acts as usual if the follower needs a snapshot, or if the probe is small enough to be repeated.
        let Some(empty) = empty else { return self.raft.step(response) };
        if progress.awaits_probe {
            match &mut follower.large_probe {
                Some(probe) if probe.index == empty.index => probe.is_followed = true,
                _ => return self.raft.step(response),
            }
        }
        self.messages.push(empty);
        self.raft.step_without_append(response)
    }

    pub(in crate::node) fn step_append_response(&mut self, response: RaftMessage) -> Result<(), RaftError> {
        let from = response.from;
        let index = response.index;
        let is_ack = !response.reject;
        let is_current = response.term == self.term();
        self.raft.step(response)?;
        if !is_current || !is_ack {
            return Ok(());
        }

        let commit = self.commit();
        let Some(follower) = self.followers.get_mut(&from) else { return Ok(()) };
        if index >= commit {
            follower.last_catch_up = None;
        }
        // The follower has acknowledged the empty append, and so not the entries of the probe before it.
        let was_lost = |probe: &mut LargeProbe| *probe == LargeProbe { index, is_followed: true };
        if follower.large_probe.take_if(was_lost).is_some()
            && self.raft.progress(from).is_some_and(|progress| progress.awaits_probe)
        {
            self.raft.repeat_probe(from);
        }
        Ok(())
    }

    /// Whether a follower lacks more than one append can carry.
    pub(super) fn has_large_backlog(&self, progress: &Progress) -> bool {
        let log = self.raft.store();
        progress.state == ProgressState::Replicate
            && (progress.matched + 1 < log.first_kept()
                || log.bytes_after(progress.matched) > MAX_MESSAGE_BYTES as u64)
    }

    /// `None` if the entries after `index` are gone, so that the follower needs a snapshot.
    fn empty_append(&self, to: u64, index: u64) -> Option<Message> {
        if index + 1 < self.first_available() {
            return None;
        }
        let log_term = self.raft.term_at(index)?;
        let from = self.id;
        let term = self.term();
        let commit = self.commit();
        Some(Message { from, to, term, index, log_term, commit, ..Message::empty(MessageKind::Append) })
    }
}
