//! A connection that carries the calls of many clients.

use std::time::Instant;

use net::http2::frame::{PREFACE, code, flag, kind};
use net::http2::server::{Config, Connection, Fields};

use crate::wire::{raw, reset, settings};

#[test]
fn canceled_calls_never_end_the_connection() {
    const GET_ROOT: &[u8] = &[0x82, 0x86, 0x84];
    let now = Instant::now();
    let (mut connection, mut fields) = (Connection::new(Config::default(), now), Fields::default());
    let mut receive =
        |mut wire: &[u8]| while connection.receive(&mut wire, &mut fields, now).unwrap().is_some() {};
    receive(&[PREFACE, &settings(&[])].concat());
    for stream in (1..).step_by(2).take(600_000) {
        receive(&raw(kind::HEADERS, flag::END_HEADERS, stream, GET_ROOT));
        receive(&reset(stream, code::CANCEL));
    }
}
