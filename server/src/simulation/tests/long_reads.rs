//! Which passes a member makes over a range that is too large for its event loop.

use std::convert::identity;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
use net::front;
use net::front::grpc::{Call, CallTimer, Metadata, Method, Outcome};
use state::kv::Describe;

use crate::auth::Caller;
use crate::kv::request_log::{Measure, Sizes};
use crate::kv::{Allowance, Failure, KeyRead, Layout};
use crate::member::{AdmittedRead, Consistency};
use crate::metrics::{Operations, Request};
use crate::simulation::scenario::cluster;
use crate::simulation::scenario_clients::get_request;

/// The values below it are never compressed.
const PREFIX: &str = "/registry/secrets/";

/// Counts the passes that exceed their allowance.
struct CountedRange(RangeRequest, Arc<AtomicUsize>);

impl Describe for CountedRange {
    fn describe(&self) -> String {
        self.0.describe()
    }
}

impl Measure for CountedRange {
    fn measure(&self, response: &[u8]) -> Sizes {
        self.0.measure(response)
    }
}

impl KeyRead for CountedRange {
    fn all_ranges(&self) -> impl Iterator<Item = &RangeRequest> {
        self.0.all_ranges()
    }

    fn append(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        allowance: &mut Allowance,
        counted: &mut Operations,
        out: &mut BytesMut,
    ) -> Result<(), Failure> {
        let result = self.0.append(view, header, allowance, counted, out);
        self.1.fetch_add(allowance.is_exceeded().into(), Ordering::Relaxed);
        result
    }

    fn layout(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        counted: &mut Operations,
    ) -> Result<Layout<'_>, Failure> {
        self.0.layout(view, header, counted)
    }

    fn expected_keys(&self, view: Contents<'_>) -> usize {
        self.0.expected_keys(view)
    }
}

/// Puts and reads this many keys. Returns the number of discarded passes, and whether the response comes in pieces.
fn read(keys: usize, value_bytes: usize, budget_bytes: usize) -> (usize, bool) {
    let mut cluster = cluster(1);
    for key in 0..keys {
        cluster.put(1, &format!("{PREFIX}{key}"), &"v".repeat(value_bytes)).unwrap();
    }
    let process = cluster.world.process(1);
    let (member, discarded) = (&process.member, Arc::default());
    member.handles.budget.set_limit(budget_bytes);
    let mut call = Call {
        method: Method::Range,
        id: front::testing::call(0),
        metadata: &Metadata::default(),
        common_name: None,
        address: None,
        now: member.now(),
        alone: false,
        laps: &CallTimer::default(),
        buffer: &mut BytesMut::new(),
    };
    let range = RangeRequest { range_end: "\0".into(), ..get_request(PREFIX) };
    let read = AdmittedRead {
        kind: Request::Range,
        consistency: Consistency::Serializable,
        request: CountedRange(range, Arc::clone(&discarded)),
        caller: Caller::default(),
        limits: None,
    };
    let outcome = member.read_keys(&mut call, read, identity::<CountedRange>);
    assert!(matches!(outcome, Outcome::Pending(_)));
    // The read thread is a real one.
    let completion = harness::test_support::poll(|| {
        member.drain_posts(call.id.loop_id(), call.buffer);
        front::testing::take_completions(&process.shared.loops).pop()
    });
    member.join_threads();
    (discarded.load(Ordering::Relaxed), completion.unwrap().1.unwrap().is_in_pieces())
}

#[test]
fn a_large_range_discards_only_the_pass_on_its_loop() {
    // One pass may use an eighth of the budget.
    assert_eq!(read(40, 3000, 2 << 20), (1, false));
    assert_eq!(read(120, 3000, 2 << 20), (1, true));
}

#[test]
fn large_records_come_in_pieces_earlier_than_small_ones() {
    assert_eq!(read(100, 3000, 256 << 20), (1, true));
    assert_eq!(read(200, 1500, 256 << 20), (1, false));
}
