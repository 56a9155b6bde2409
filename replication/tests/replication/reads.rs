//! Linearizable reads of a member whose peers are distant. The test plays member 2, on simulated time.

use std::collections::VecDeque;
use std::time::Duration;

use replication::Message;
use replication::MessageKind::{Heartbeat, HeartbeatResponse, ReadRequest, ReadResponse};

use crate::member::Member;
use crate::peers::message;
use crate::stages::with_member;

/// The test's unit of time. It is much longer than the steps that the member takes in it.
const UNIT: Duration = Duration::from_millis(100);
const ROUND_TRIP: u32 = 32;

fn response_to(request: Message) -> Option<Message> {
    match (request.to, request.kind) {
        (2, Heartbeat) => Some(Message { context: request.context, ..message(HeartbeatResponse) }),
        (2, ReadRequest) => Some(Message { index: 3, entries: request.entries, ..message(ReadResponse) }),
        _ => None,
    }
}

/// Starts a read at each of these times. Returns their latencies, and the number of ReadIndex requests.
fn read_at(member: &mut Member, starts: &[u32]) -> (Vec<u32>, usize) {
    let mut responses = VecDeque::new();
    let mut reads = Vec::new();
    let mut latencies = Vec::new();
    let mut requests = 0;
    for now in 1..starts.last().unwrap() + 3 * ROUND_TRIP {
        member.stepper.advance_clock(UNIT * now);
        if starts.contains(&now) {
            reads.push((now, member.read()));
        }
        while let Some((_, response)) = responses.pop_front_if(|(arrival, _)| *arrival == now) {
            assert_eq!(member.stepper.peers.deliver(vec![response]), 0);
        }
        member.stepper.step_raft().unwrap();
        for response in member.sent.try_iter().filter_map(response_to) {
            responses.push_back((now + ROUND_TRIP, response));
            requests += 1;
        }
        let completed = reads.extract_if(.., |(_, read)| matches!(read.try_recv(), Ok(Ok(_))));
        latencies.extend(completed.map(|(started, _)| now - started));
    }
    assert!(reads.is_empty());
    (latencies, requests)
}

/// A shorter read would have used a request that had started before it, and could be stale.
#[test]
fn a_read_beside_a_few_others_takes_exactly_one_round_trip() {
    for leads in [true, false] {
        with_member(leads, |member| {
            assert_eq!(read_at(member, &[10, 100, 101, 102, 131]), (vec![ROUND_TRIP; 5], 5));
        });
    }
}

#[test]
fn many_reads_share_requests_and_wait_an_eighth_of_a_round_trip_at_most() {
    let starts: Vec<u32> = [10].into_iter().chain(100..100 + 10 * ROUND_TRIP).collect();
    for leads in [true, false] {
        with_member(leads, |member| {
            let (latencies, requests) = read_at(member, &starts);
            let expected = ROUND_TRIP..=ROUND_TRIP + ROUND_TRIP / 8;
            assert!(latencies.iter().all(|latency| expected.contains(latency)), "{latencies:?}");
            assert!(requests < 90, "{requests}");
        });
    }
}
