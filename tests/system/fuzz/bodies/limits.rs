//! The stored form of limits, and the reports of peers about them.

use std::sync::Arc;
use std::time::Instant;

use limiter::{ClientLimit, Limiter, StoredLimit};

const ROLE: &str = "graven-limit:each-child=/a%20/,depth=2,separator=/,read-bytes=10,keys=5,version=1";

fn limiter(role: &str, now: Instant) -> Limiter {
    let limiter = Limiter::default();
    limiter.load([&Arc::from(role)].into_iter(), now);
    for _ in 0..2 {
        _ = limiter.admit_read([(&b"/a /b/c/d"[..], &b""[..])].into_iter(), &ClientLimit::default(), 50, now);
    }
    limiter
}

pub(super) fn examples() -> Vec<Vec<u8>> {
    vec![ROLE.into(), limiter(ROLE, Instant::now()).take_reports().concat()]
}

pub(super) fn read(bytes: &[u8]) {
    let now = Instant::now();
    let role = String::from_utf8_lossy(bytes);
    let limiter = limiter(if StoredLimit::parse(&role).is_some() { &role } else { ROLE }, now);
    _ = limiter.add_report(bytes, now);
    limiter.sweep(now);
    assert_eq!(limiter.list(now).len(), 1);
}
