//! Models of all that Graven adds to raft, checked exhaustively with stateright.
//!
//! `replication` checks safety, and `election` that elections are neither needless nor split. Both take the name of one
//! rule to leave out, and a test for each rule shows that a property then fails.

#![cfg(test)]

mod election;
mod instances;
mod names;
mod replication;
mod rules;
mod runs;

use std::fmt::Debug;
use std::hash::Hash;

use election::{Election, NO_SPLIT_VOTE, NOT_DEPOSED};
use harness::test_size::sized;
use instances::{
    bad_links, clones, commits, failover, forcing, lost_log, member_replacement, pair, pair_commits,
    pair_crashes, pair_elections, pair_reads, promotion, reads, resends, restored_disk, restored_record,
};
use replication::{
    NO_DOUBLED_WRITE, NO_HIDDEN_LOSS, NO_LOCKOUT, NO_LOST_WRITE, NO_STALE_READ, ONE_LOG, Replication,
    TWO_COPIES,
};
use rules::Rule;
use stateright::{Checker, HasDiscoveries, Model};

const ALL_STEPS: usize = usize::MAX;

/// Visits the reachable states, the nearest first, until it has taken about `max_steps`. Fails with the shortest run
/// that violates a property.
fn verify<M>(name: &str, model: M, max_steps: usize)
where
    M: Model<State: Clone + Debug + Hash + PartialEq + Send + Sync, Action: Clone + Debug + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let checker = model.checker().target_state_count(max_steps);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    if let Some((property, path)) = checker.discoveries().into_iter().next() {
        panic!("{name}: violates \"{property}\" after {:?}", path.into_actions());
    }
    println!("{name}: {} states", checker.unique_state_count());
}

fn assert_violates<M>(property: &'static str, model: M)
where
    M: Model<State: Clone + Debug + Hash + PartialEq + Send + Sync, Action: Clone + Debug + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    assert!(checker.discovery(property).is_some(), "\"{property}\" holds without the rule");
}

#[test]
fn small_instances_keep_all_properties() {
    for (name, model) in instances::small() {
        // The quick size is exhaustive only for one instance of three voters and one with a witness.
        let quick_steps = if matches!(name, "commits" | "pair") { ALL_STEPS } else { 20_000 };
        verify(name, model, sized(quick_steps, ALL_STEPS));
    }
    for voters in [3, 5] {
        verify(&format!("failover of {voters}"), failover(voters), ALL_STEPS);
        verify(&format!("bad links of {voters}"), bad_links(voters), ALL_STEPS);
    }
}

#[test]
#[ignore = "run by tests/campaigns model"]
fn large_instances_keep_all_properties() {
    instances::large().into_iter().for_each(|(name, model)| verify(name, model, ALL_STEPS));
}

/// Defines one test for each rule, and the list of all rules.
macro_rules! removals {
    ($($test:ident: $rule:ident, $model:ident $instance:expr, $property:expr;)*) => {
        const RULES: &[Rule] = &[$(Rule::$rule),*];
        $(
            #[test]
            fn $test() {
                assert_violates($property, $model { without: Some(Rule::$rule), ..$instance });
            }
        )*
    };
}

removals! {
    needs_vote_only_if_lost: VoteOnlyIfLost, Election bad_links(3), NOT_DEPOSED;
    needs_best_log_first: BestLogFirst, Election failover(3), NO_SPLIT_VOTE;
    needs_all_or_wait: AllOrWait, Election failover(5), NO_SPLIT_VOTE;
    needs_bind_to_term: BindToTerm, Replication resends(), NO_DOUBLED_WRITE;
    needs_append_in_bound_term: AppendInBoundTerm, Replication resends(), NO_DOUBLED_WRITE;
    needs_resend_after_later_term: ResendAfterLaterTerm, Replication resends(), NO_DOUBLED_WRITE;
    needs_no_resend_after_snapshot: NoResendAfterSnapshot, Replication resends(), NO_DOUBLED_WRITE;
    needs_current_rejection: CurrentRejection, Replication resends(), NO_DOUBLED_WRITE;
    needs_announce_durable: AnnounceDurable, Replication commits(), NO_LOST_WRITE;
    needs_announce_to_quorum: AnnounceToQuorum, Replication promotion(), NO_LOST_WRITE;
    needs_commit_own_durable: CommitOwnDurable, Replication commits(), NO_LOST_WRITE;
    needs_commit_in_leader_term: CommitInLeaderTerm, Replication commits(), ONE_LOG;
    needs_read_covers_announced: ReadCoversAnnounced, Replication reads(), NO_STALE_READ;
    needs_shortcut_in_same_term: ShortcutInSameTerm, Replication reads(), NO_STALE_READ;
    needs_shortcut_needs_quorum: ShortcutNeedsQuorum, Replication promotion(), NO_STALE_READ;
    needs_read_after_own_commit: ReadAfterOwnCommit, Replication reads(), NO_STALE_READ;
    needs_leader_counts_durable: LeaderCountsDurable, Replication commits(), NO_LOST_WRITE;
    needs_checkpoint_after_log: CheckpointAfterLog, Replication commits(), ONE_LOG;
    needs_no_vote_while_recovering: NoVoteWhileRecovering, Replication lost_log(), NO_LOST_WRITE;
    needs_follow_from_fence: FollowFromFence, Replication lost_log(), NO_LOST_WRITE;
    needs_recover_until_applied: RecoverUntilApplied, Replication lost_log(), NO_LOST_WRITE;
    needs_witness_acks_nothing: WitnessAcksNothing, Replication pair(), NO_LOST_WRITE;
    needs_alone_after_write: AloneAfterWrite, Replication pair(), NO_LOST_WRITE;
    needs_alone_yields_to_later_term: AloneYieldsToLaterTerm, Replication pair(), NO_LOST_WRITE;
    needs_alone_always_writes: AloneAlwaysWrites, Replication pair(), NO_LOST_WRITE;
    needs_alone_acks_durable: AloneAcksDurable, Replication pair_commits(), NO_LOST_WRITE;
    needs_alone_ends_with_term: AloneEndsWithTerm, Replication pair_elections(), NO_LOST_WRITE;
    needs_mark_in_own_term: MarkInOwnTerm, Replication pair_elections(), NO_LOST_WRITE;
    needs_witness_votes_once: WitnessVotesOnce, Replication pair_elections(), ONE_LOG;
    needs_vote_needs_mark: VoteNeedsMark, Replication restored_disk(), NO_LOST_WRITE;
    needs_vote_needs_alone: VoteNeedsAlone, Replication pair_reads(), NO_STALE_READ;
    needs_vote_after_durable_term: VoteAfterDurableTerm, Replication pair_crashes(), ONE_LOG;
    needs_return_stops_acks_first: ReturnStopsAcksFirst, Replication pair(), NO_LOST_WRITE;
    needs_return_waits_for_peer: ReturnWaitsForPeer, Replication pair(), TWO_COPIES;
    needs_unknown_is_failure: UnknownIsFailure, Replication pair(), NO_LOST_WRITE;
    needs_latest_request_only: LatestRequestOnly, Replication pair(), NO_LOST_WRITE;
    needs_distrust_older_record: DistrustOlderRecord, Replication restored_record(), NO_LOST_WRITE;
    needs_retire_older_record: RetireOlderRecord, Replication restored_record(), NO_LOST_WRITE;
    needs_one_writer_per_term: OneWriterPerTerm, Replication clones(), NO_LOST_WRITE;
    needs_election_needs_accepted_log: ElectionNeedsAcceptedLog, Replication restored_disk(), NO_LOST_WRITE;
    needs_no_alone_when_removed: NoAloneWhenRemoved, Replication member_replacement(), NO_LOCKOUT;
    needs_remove_self_after_return: RemoveSelfAfterReturn, Replication member_replacement(), NO_LOCKOUT;
}

/// These two rules are redundant while both disks are intact: either prevents a lost write. So the tests above need a
/// restored disk for the first, and another property for the second.
#[test]
fn needs_vote_needs_mark_or_return_waits_for_peer() {
    let (without, also_without) = (Some(Rule::VoteNeedsMark), Some(Rule::ReturnWaitsForPeer));
    assert_violates(NO_LOST_WRITE, Replication { without, also_without, ..pair() });
}

/// The limits that the manual states are real.
#[test]
fn other_restores_lose_writes() {
    for model in [restored_disk(), restored_record()] {
        assert_violates(NO_LOST_WRITE, Replication { has_any_restore: true, ..model });
    }
}

#[test]
fn the_peer_of_a_forced_member_goes_on_unless_the_record_is_retired() {
    assert_violates(NO_HIDDEN_LOSS, Replication { forces_without_witness: true, ..forcing() });
}
