//! Messages that no correct member sends. A member may drop or accept them, but must never panic.

use entries::Limits;

use super::*;
use crate::transport::SnapshotDelivery;

fn number(rng: &mut ChaCha8Rng, near: u64) -> u64 {
    match rng.random_range(0..20) {
        0 => u64::MAX,
        1 => 0,
        2 => rng.random(),
        3 => near.saturating_add(1000),
        _ => near.saturating_add(rng.random_range(0..6)).saturating_sub(3),
    }
}

fn entries(rng: &mut ChaCha8Rng, index: u64, log_term: u64, term: u64) -> Vec<Entry> {
    let count = rng.random_range(0..4);
    let mut index = index;
    let mut last_term = log_term;
    let mut entry = |_| {
        index = if rng.random_ratio(1, 20) { number(rng, index) } else { index.saturating_add(1) };
        last_term = if rng.random_ratio(1, 20) { number(rng, term) } else { last_term.max(1) };
        let (kind, data) = match rng.random_range(0..8) {
            0 => (EntryKind::Membership, Bytes::from_static(b"nonsense")),
            1 => (EntryKind::FormerProposals, Bytes::from_static(b"nonsense")),
            2 => {
                let kinds = [MembershipKind::AddVoter, MembershipKind::AddLearner, MembershipKind::Remove];
                let kind = kinds[rng.random_range(0..3)];
                let id = rng.random_range(0..9);
                let member_id = rng.random_range(1..6);
                let change = MembershipChange { id, kind, member_id, context: Bytes::new() };
                (EntryKind::Membership, change.encode())
            }
            3 => (EntryKind::Proposal, Bytes::new()),
            _ => (EntryKind::Proposal, Bytes::from_static(b"a proposal")),
        };
        Entry { index, term: last_term, kind, data }
    };
    (0..count).map(&mut entry).collect()
}

fn message(rng: &mut ChaCha8Rng, node: &Node, id: u64) -> Message {
    let kind = std::iter::repeat_with(|| rng.random_range(0..19)).find_map(MessageKind::from_number).unwrap();
    let no_term = matches!(kind, MessageKind::Propose | MessageKind::ReadRequest);
    let term = if no_term && rng.random_ratio(9, 10) { 0 } else { number(rng, node.term()) };
    let index = number(rng, node.last_index());
    let is_response = matches!(kind, MessageKind::AppendResponse | MessageKind::HeartbeatResponse);
    let log_term =
        if is_response && rng.random() { rng.random_range(0..3) } else { number(rng, node.term()) };
    let with_entries =
        no_term || matches!(kind, MessageKind::Append | MessageKind::ReadResponse) || rng.random_ratio(1, 20);
    Message {
        to: if rng.random_ratio(1, 50) { number(rng, id) } else { id },
        from: rng.random_range(0..5),
        term,
        log_term,
        index,
        entries: if with_entries { entries(rng, index, log_term, term) } else { Vec::new() },
        commit: number(rng, node.commit()),
        reject: rng.random_ratio(1, 3),
        reject_hint: number(rng, node.last_index()),
        context: match rng.random_range(0..5) {
            0 => Bytes::from_static(b"CampaignTransfer"),
            1 => Bytes::from_static(b"LeaderLost"),
            _ => Bytes::new(),
        },
        ..Message::empty(kind)
    }
}

fn snapshot(rng: &mut ChaCha8Rng, node: &mut Node) {
    let at = Position { index: number(rng, node.last_index()), term: number(rng, node.term()) };
    let members: Vec<u64> = (1..5).filter(|_| rng.random_ratio(3, 4)).collect();
    let (voters, learners) = members.into_iter().partition(|_| rng.random_ratio(3, 4));
    let from = rng.random_range(0..5);
    let term = number(rng, node.term());
    let _ = node.step_snapshot(from, term, at, Membership { voters, learners });
}

fn handle_all_outputs(node: &mut Node, applied: &mut u64) {
    node.campaign_if_sole_voter();
    node.announce(|_| true);
    while let Some(output) = node.ready() {
        *applied = output.install.map_or(*applied, |at| at.index);
        node.persisted(output.number);
        for entry in output.committed {
            assert_eq!(entry.index, *applied + 1);
            *applied = entry.index;
            if entry.kind == EntryKind::Membership {
                node.apply_membership(&MembershipChange::decode(&entry.data).expect("validated"));
            }
        }
        node.applied(*applied);
    }
}

#[test]
fn no_peer_message_causes_a_panic() {
    let seeds = super::scenarios::seeds().count() as u64;
    let mut accepted = 0;
    for seed in super::scenarios::seeds() {
        println!("seed {seed}");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let voters = if seed % 4 == 0 { vec![1] } else { vec![1, 2, 3] };
        let membership = Membership { voters, learners: vec![] };
        let config =
            NodeConfig { id: 1, election_ticks: 5, seed, uncommitted_bytes: 64 << 20, committed_bytes: 1000 };
        let mut node = Node::new(&config, InitialState { membership, ..InitialState::default() }).unwrap();
        let mut applied = 0;
        for _ in 0..3000 {
            match rng.random_range(0..20) {
                0 | 1 => node.tick(),
                2 => {
                    node.stage(Bytes::new());
                    let _ = node.propose();
                }
                3 => node.transfer_leader(rng.random_range(1..5)),
                4 => node.read_index(rng.random()),
                5 if rng.random() => node.gone(rng.random_range(1..5)),
                5 => node.unreachable(rng.random_range(1..5)),
                6 if rng.random_ratio(1, 4) => {
                    snapshot(&mut rng, &mut node);
                    handle_all_outputs(&mut node, &mut applied);
                }
                7 => {
                    let delivery =
                        if rng.random() { SnapshotDelivery::Arrived } else { SnapshotDelivery::Failed };
                    node.snapshot_ended(rng.random_range(1..5), node.term(), delivery);
                    node.trim(&Limits { catch_up_entries: 2, ..Limits::default() });
                }
                8 if rng.random_ratio(1, 300) => node.recover(),
                _ => {
                    let message = message(&mut rng, &node, 1);
                    accepted += u64::from(node.step(message).is_ok());
                }
            }
            if rng.random_ratio(2, 3) {
                handle_all_outputs(&mut node, &mut applied);
            }
        }
    }
    assert!(accepted > seeds * 100, "too few messages are well-formed: {accepted}");
}

#[test]
fn messages_that_would_panic_raft_are_dropped_with_a_reason() {
    let mut cluster = Cluster::new(3, 3);
    cluster.run_without_faults(400).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let leader_id = cluster.members[leader].id;
    let follower_id = cluster.members[follower].id;
    let node = cluster.members[follower].node.as_mut().unwrap();
    let term = node.term();
    let last = node.last_index();
    let from_leader = |kind| Message { to: follower_id, from: leader_id, term, ..Message::empty(kind) };

    let lost_tail = Message { commit: last + 1, ..from_leader(MessageKind::Heartbeat) };
    assert_eq!(node.step(lost_tail), Err(DropReason::CommitBeyondLog));
    let forwarded = from_leader(MessageKind::TransferLeader);
    assert_eq!(node.step(forwarded), Err(DropReason::NotLeader));
    let without_term = Message { term: 0, ..from_leader(MessageKind::Append) };
    assert_eq!(node.step(without_term), Err(DropReason::Term));
    let entry = Entry { index: last + 2, term, kind: EntryKind::Proposal, data: Bytes::new() };
    let gap =
        Message { index: last, log_term: term, entries: vec![entry], ..from_leader(MessageKind::Append) };
    assert_eq!(node.step(gap), Err(DropReason::Entries));
    let nowhere = Message { index: last + 5, log_term: 0, ..from_leader(MessageKind::Append) };
    assert_eq!(node.step(nowhere), Err(DropReason::Term));
    let own = Message { from: follower_id, ..from_leader(MessageKind::Heartbeat) };
    assert_eq!(node.step(own), Err(DropReason::Address));
    let notice = Message::notice(leader_id, follower_id, term, 0);
    assert_eq!(node.step(Message { log_term: term + 1, ..notice.clone() }), Err(DropReason::Hint));
    assert_eq!(node.step(Message { context: "odd".into(), ..notice }), Err(DropReason::Hint));
    assert_eq!(node.step(Message::notice(leader_id, follower_id, term + 1, 0)), Err(DropReason::OutOfPlace));
    assert_eq!(
        node.step(Message::notice(6 - leader_id - follower_id, follower_id, term, 0)),
        Err(DropReason::OutOfPlace)
    );
    let entries = vec![Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: "x".into() }];
    let bound = Message { entries: entries.clone(), ..from_leader(MessageKind::Propose) };
    assert_eq!(node.step(bound), Err(DropReason::NotLeader));

    let node = cluster.members[leader].node.as_mut().unwrap();
    let to_leader = |kind| Message { to: leader_id, from: follower_id, term, ..Message::empty(kind) };
    let beyond = Message { index: last + 1, ..to_leader(MessageKind::AppendResponse) };
    assert_eq!(node.step(beyond), Err(DropReason::AckBeyondLog));
    let unknown_state = Message { log_term: 3, ..to_leader(MessageKind::HeartbeatResponse) };
    assert_eq!(node.step(unknown_state), Err(DropReason::Hint));
    for term in [term - 1, term + 1] {
        let bound = Message { term, entries: entries.clone(), ..to_leader(MessageKind::Propose) };
        assert_eq!(node.step(bound), Err(DropReason::NotLeader));
    }
    let empty = Message { term: 0, ..to_leader(MessageKind::Propose) };
    assert_eq!(node.step(empty), Err(DropReason::Entries));
}
