//! Which thread builds the pieces of a long range, and that the bytes are the same.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use engine::{OsFile, Store};
use front::grpc::{Code, MemoryBudget};
use mutants::LoopFault;
use shuttle::scheduler::RandomScheduler;
use state::kv::range::append_response;

use super::*;
use crate::kv::{KeyRead, LongResponse, PieceMemory, READ_TOO_SLOWLY};

const SEED: u64 = 1;

fn put(store: &mut Store, prefix: &str, keys: usize, value_bytes: usize) {
    let mut write = store.begin();
    for key in 0..keys {
        write.put(format!("{prefix}{key:04}").as_bytes(), &vec![key as u8; value_bytes], 0).unwrap();
    }
    write.finish().unwrap();
    store.publish();
}

/// Revision 2 has 500 values of 2,000 bytes.
fn filled_store() -> (Store, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let file = OsFile::open(&dir.path().join("db")).unwrap();
    let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
    put(&mut store, "k", 500, 2000);
    (store, dir)
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn expected(view: &View, request: &RangeRequest) -> BytesMut {
    let mut message = BytesMut::new();
    append_response(view.contents(), request, &header(), &mut message).unwrap();
    message
}

fn header() -> ResponseHeader {
    ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 }
}

async fn measure<'a>(view: &'a View, request: &'a RangeRequest) -> (LongResponse<'a, 'a>, usize) {
    let layout = request.layout(view.contents(), &header(), &mut Default::default()).unwrap();
    let mut response = LongResponse::new(view.contents(), layout).await.unwrap();
    let length = response.measure().await.unwrap();
    (response, length)
}

/// Checks the response, and returns whether it was complete after one step of the read thread that built no piece.
async fn is_built_on_loop(store: &Store, request: RangeRequest) -> bool {
    let (view, budget) = (store.reader().view(), Arc::<MemoryBudget>::default());
    let (response, length) = measure(&view, &request).await;
    let (mut sender, frame) = PieceSender::new(&budget, PieceMemory::Claimed, length);
    let (mut sending, mut receiving) = (pin!(response.send(&view, &mut sender)), pin!(frame.collect()));
    let cx = &mut Context::from_waker(Waker::noop());
    let mut is_sent = sending.as_mut().poll(cx).is_ready();
    let mut is_on_loop = budget.used_bytes() == 0;
    loop {
        if let Poll::Ready(message) = receiving.as_mut().poll(cx) {
            assert!(message.unwrap() == expected(&view, &request), "{request:?}");
            return is_on_loop;
        }
        assert!(!is_sent, "the response is incomplete");
        (is_on_loop, is_sent) = (false, sending.as_mut().poll(cx).is_ready());
    }
}

#[tokio::test]
async fn a_loop_builds_only_pieces_that_take_little_time() {
    let (mut store, _dir) = filled_store();
    let first = || RangeRequest { revision: 2, ..all() };
    for limit in [0, 1, 129, 130, 499, 500, 501] {
        assert!(is_built_on_loop(&store, RangeRequest { limit, ..all() }).await, "limit {limit}");
    }
    for request in [
        RangeRequest { keys_only: true, ..all() },
        RangeRequest { count_only: true, ..all() },
        RangeRequest { sort_order: 2, ..all() },
        RangeRequest { min_mod_revision: 1, ..all() },
        RangeRequest { revision: 1, ..all() },
    ] {
        assert!(!is_built_on_loop(&store, request).await);
    }
    put(&mut store, "k0100/", 300, 1);
    put(&mut store, "k", 20, 3000);
    assert!(is_built_on_loop(&store, all()).await, "a piece ends after its maximum of keys");
    put(&mut store, "k0400/", 1, 300_000);
    assert!(!is_built_on_loop(&store, all()).await, "one record exceeds a piece");
    assert!(is_built_on_loop(&store, RangeRequest { limit: 100, ..first() }).await);
    put(&mut store, "k0050/", MAX_EXTRA_STEPS, 1);
    assert!(!is_built_on_loop(&store, first()).await, "many keys are skipped");
    assert!(!is_built_on_loop(&store, RangeRequest { limit: 1000, ..all() }).await, "small values");
}

#[tokio::test]
async fn an_unread_range_ends_when_its_view_expires_or_memory_is_short() {
    let (store, _dir) = filled_store();
    let (view, request) = (store.reader().view(), all());
    for is_expired in [true, false] {
        let (budget, (response, length)) = (Arc::<MemoryBudget>::default(), measure(&view, &request).await);
        let (sender, frame) = PieceSender::new(&budget, PieceMemory::Claimed, length);
        let _taken = budget.charge(budget.limit());
        let write = async |sender: &mut PieceSender| {
            response.send(&view, sender).await.map_err(|_| front::grpc::STOPPED)
        };
        tokio::select! {
            () = sender.run(Duration::from_millis(10), || is_expired, write) => {}
            _ = budget.reserve(1 << 20) => panic!("the budget is full"),
        }
        let status = frame.collect().await.unwrap_err();
        assert_eq!((status.code, status == READ_TOO_SLOWLY), (Code::ResourceExhausted, is_expired));
    }
}

/// A read thread, a loop, and another request that takes all memory for a while.
fn run_schedule(view: &View) {
    use shuttle::{future, thread};

    let (request, budget) = (all(), Arc::<MemoryBudget>::default());
    let (response, length) = future::block_on(measure(view, &request));
    let (mut sender, frame) = PieceSender::new(&budget, PieceMemory::Claimed, length);
    let event_loop = thread::spawn(move || future::block_on(frame.collect()));
    thread::spawn(move || {
        let _taken = budget.charge(budget.limit());
        (0..3).for_each(|_| thread::yield_now());
    });
    // This fails if the call ends first.
    _ = future::block_on(response.send(view, &mut sender));
    assert!(event_loop.join().unwrap().unwrap() == expected(view, &request));
}

#[test]
fn no_schedule_loses_a_range_between_its_threads() {
    println!("seed {SEED}");
    let (store, _dir) = filled_store();
    let check = || {
        let (view, mut config) = (store.reader().view(), shuttle::Config::new());
        (config.stack_size, config.failure_persistence) = (1 << 20, shuttle::FailurePersistence::None);
        let runner = shuttle::Runner::new(RandomScheduler::new_from_seed(SEED, 40), config);
        runner.run(move || run_schedule(&view));
    };
    check();
    LoopFault::ReturnsRangeWithoutWake.plant();
    assert!(catch_unwind(AssertUnwindSafe(check)).is_err());
}
