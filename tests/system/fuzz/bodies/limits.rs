//! The stored form of limits, and the reports of peers about them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use engine::{Options, OsFile, Store};
use features::limiter::{ClientLimit, Limiter, Read, StoredLimit};

const ROLE: &str = "graven-limit:each-child=/a%20/,depth=2,separator=/,read-bytes=10,keys=5,version=1";
const TEMPORARY_ROLE: &str = "graven-limit:client=a@b,writes=1@1767225600,read-bytes=10@1767229200,version=2";

fn limiter(role: &str, now: Instant) -> Arc<Limiter> {
    let limiter = Arc::<Limiter>::default();
    limiter.load([&Arc::from(role)].into_iter(), now, Duration::ZERO);
    limiter
}

/// On the first page of a list, and a rejected read.
fn report() -> Vec<u8> {
    let (dir, now) = (harness::test_support::memory_dir(), Instant::now());
    let file = OsFile::open(&dir.path().join("db")).expect("a file");
    let mut store = Store::open(Arc::new(file), Options::default()).expect("a store");
    let mut write = store.begin();
    for key in [b"/a /b/c/1", b"/a /b/c/2"] {
        write.put(key, b"", 0).expect("a put");
    }
    write.finish().expect("a write");
    store.publish();
    let limiter = limiter(ROLE, now);
    let page =
        RangeRequest { key: "/a /b/c/".into(), range_end: "/a /b/c0".into(), limit: 1, ..Default::default() };
    for _ in 0..2 {
        let (client, reader) = (ClientLimit::default(), &store.reader());
        let read = Read { client, reader, request_bytes: 0, now, deadline: Some(now) };
        _ = limiter.limit_read(&[&page], read).expect("a limit").admit_response(50, 0, now);
    }
    limiter.take_reports().concat()
}

pub(super) fn examples() -> Vec<Vec<u8>> {
    vec![ROLE.into(), TEMPORARY_ROLE.into(), report()]
}

pub(super) fn read(bytes: &[u8]) {
    let now = Instant::now();
    let role = String::from_utf8_lossy(bytes);
    let limiter = limiter(if StoredLimit::parse(&role).is_some() { &role } else { ROLE }, now);
    _ = limiter.add_report(bytes, now);
    limiter.sweep(now);
    assert!(limiter.list(now).len() == 1 || role.contains("@0,"));
    assert!(limiter.expiries(Duration::MAX).iter().all(|expiry| expiry.remaining_seconds == 0));
}
