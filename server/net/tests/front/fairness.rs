//! No connection and no call keeps the others waiting.

use std::io::Write;
use std::sync::atomic::Ordering;

use net::http2::frame::{self, flag, kind, setting};

use crate::echo::{Event, Server};
use crate::raw::{call, connect, next_message};

const SLOW: &str = "/etcdserverpb.Maintenance/Hash";
const RANGE: &str = "/etcdserverpb.KV/Range";
const COMPACT: &str = "/etcdserverpb.KV/Compact";

#[test]
fn a_turn_ends_by_time() {
    const CALLS: u32 = 100;
    let mut server = Server::start();
    // The first and the third connection share a loop.
    let [mut busy, _, mut other] = [(); 3].map(|()| {
        let mut socket = connect(&server);
        socket.write_all(&call(1, RANGE, b"")).unwrap();
        next_message(&mut socket);
        socket
    });
    let calls_before = server.echo.calls.load(Ordering::SeqCst);
    let gate = server.echo.gate.lock().unwrap();
    busy.write_all(&(1..=CALLS).flat_map(|number| call(2 * number + 1, SLOW, b"")).collect::<Vec<_>>())
        .unwrap();
    assert!(matches!(server.events.blocking_recv(), Some(Event::Held(_))));
    other.write_all(&call(3, SLOW, b"")).unwrap();
    drop(gate);
    let (_, position) = next_message(&mut other);
    let overtaken_by = usize::from_be_bytes(position.try_into().unwrap()) - calls_before;
    assert!(overtaken_by < 20, "{overtaken_by} slow calls of another connection ran first");
    for _ in 0..CALLS {
        next_message(&mut busy);
    }
}

#[test]
fn a_small_response_overtakes_a_large_one() {
    const LARGE: u32 = 32 << 20;
    let server = Server::start();
    let mut socket = connect(&server);
    let mut wire = Vec::new();
    frame::write_settings(&[(setting::INITIAL_WINDOW_SIZE, 2 * LARGE)], &mut wire);
    frame::write_u32(kind::WINDOW_UPDATE, 0, 2 * LARGE, &mut wire);
    wire.extend(call(1, COMPACT, &LARGE.to_be_bytes()));
    wire.extend(call(3, RANGE, b"small"));
    wire.extend(call(5, COMPACT, &(1_u32 << 20).to_be_bytes()));
    socket.write_all(&wire).unwrap();
    let ends = std::iter::from_fn(|| crate::raw::next_frame(&mut socket))
        .filter(|(header, _)| header.kind == kind::HEADERS && header.has(flag::END_STREAM));
    assert_eq!(ends.map(|(header, _)| header.stream).take(3).collect::<Vec<_>>(), [3, 5, 1]);
}
