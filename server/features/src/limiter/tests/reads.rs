//! Reads that wait, and lists in pages.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};

use api::etcdserverpb::range_request::SortOrder;
use server_base::grpc;

use super::*;
use crate::limiter::{LimitedRead, Read};

const KEYS: usize = 60;
/// What a key counts in a response. A whole list takes six seconds of `LIMIT`.
const KEY_BYTES: usize = 100;
const LIMIT: &str = "prefix=/a/,read-bytes=1000";
const STEP: Duration = Duration::from_millis(10);

fn seconds(seconds: f64) -> Option<Duration> {
    Some(Duration::from_secs_f64(seconds))
}

fn key(number: usize) -> String {
    format!("/a/{number:02}")
}

fn page(from: &str, limit: usize) -> RangeRequest {
    RangeRequest {
        key: from.to_owned().into(),
        range_end: "/a0".into(),
        limit: limit as i64,
        ..Default::default()
    }
}

fn get() -> RangeRequest {
    RangeRequest { key: key(0).into(), ..Default::default() }
}

impl Cluster {
    fn with_keys(members: usize, limits: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(members, limits);
        (0..KEYS).for_each(|number| apply(&mut cluster.store, &key(number), Some(b"")));
        cluster
    }

    pub(super) fn read(
        &self,
        member: usize,
        range: &RangeRequest,
        timeout: Option<Duration>,
    ) -> Option<LimitedRead> {
        let (limiter, now) = (&self.members[member], self.now);
        let (client, deadline) = (limiter.client("app"), timeout.map(|timeout| now + timeout));
        limiter.limit_read(
            &[range],
            Read { client, reader: &self.store.reader(), request_bytes: 100, now, deadline },
        )
    }

    /// A get whose response of `bytes` was built.
    fn get(&self, bytes: usize, timeout: Option<Duration>) -> (LimitedRead, Turn) {
        let mut read = self.read(0, &get(), timeout).unwrap();
        let turn = read.admit_response(bytes, 0, self.now).unwrap();
        (read, turn)
    }

    /// Runs the clients for a time. Members report at every second step.
    fn run(&mut self, clients: &mut [Lister], time: Duration) {
        for step in 0..time.as_millis() / STEP.as_millis() {
            for client in &mut *clients {
                // A list that has waited for most of its one deadline needs fast responses.
                let requests = if client.style == Style::OneDeadline { 5 } else { 1 };
                (0..requests).for_each(|_| client.step(self));
            }
            self.now += STEP;
            if step % 2 == 1 {
                self.tick();
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Style {
    #[default]
    Ascending,
    Descending,
    /// One deadline for all pages.
    OneDeadline,
    /// It asks for the second page again and again.
    SamePage,
    /// Each page begins one key after the start of the previous one.
    Sliding,
}

/// Lists again and again, and begins again after an error. Each request goes to the next member.
#[derive(Default)]
struct Lister {
    style: Style,
    limit: usize,
    timeout: Option<Duration>,
    position: usize,
    revision: i64,
    deadline: Option<Instant>,
    read: Option<LimitedRead>,
    requests: usize,
    bytes: usize,
    lists: usize,
    /// Lists that failed after their first page.
    broken: usize,
}

impl Lister {
    fn new(style: Style, limit: usize, timeout: Option<Duration>) -> Lister {
        Lister { style, limit, timeout, ..Lister::default() }
    }

    fn request(&self) -> RangeRequest {
        let after = |number: usize| page(&format!("{}\0", key(number)), self.limit);
        let range = match (self.style, self.position) {
            (Style::SamePage, _) => after(self.limit - 1),
            (Style::Sliding, _) => after(self.requests % (KEYS - self.limit)),
            (Style::Descending, position) => RangeRequest {
                range_end: key(KEYS - position).into(),
                sort_order: SortOrder::Descend.into(),
                ..page("/a/", self.limit)
            },
            (_, 0) => page("/a/", self.limit),
            (_, position) => after(position - 1),
        };
        RangeRequest { revision: self.revision, ..range }
    }

    fn step(&mut self, cluster: &Cluster) {
        let now = cluster.now;
        if self.read.is_none() {
            if self.position == 0 || self.style != Style::OneDeadline {
                self.deadline = self.timeout.map(|timeout| now + timeout);
            }
            self.requests += 1;
            let timeout = self.deadline.map(|deadline| deadline - now);
            self.read = cluster.read(self.requests % cluster.members.len(), &self.request(), timeout);
        }
        assert!(self.deadline.is_none_or(|deadline| now < deadline), "no response within the deadline");
        let (read, view) = (self.read.as_mut().unwrap(), cluster.store.reader().view());
        let turn = match read.poll(now, Waker::noop()) {
            Turn::Now if self.limit >= 20 => read.admit_large(now),
            turn => turn,
        };
        let turn = match turn {
            Turn::Now if view.check(self.revision).is_err() => Turn::Rejected(grpc::Status::OK),
            Turn::Now => read.admit_response(self.limit * KEY_BYTES, view.revision(), now).unwrap(),
            turn => turn,
        };
        match turn {
            Turn::Wait(_) => return,
            Turn::Rejected(_) => self.broken += usize::from(std::mem::take(&mut self.position) > 0),
            Turn::Now => {
                self.bytes += self.limit * KEY_BYTES;
                self.position = (self.position + self.limit) % KEYS;
                self.lists += usize::from(self.position == 0);
            }
        }
        self.revision = if self.position == 0 { 0 } else { view.check(self.revision).unwrap() };
        self.read = None;
    }
}

#[test]
fn lists_that_have_begun_end_and_the_average_holds() {
    for (members, clients, style, limit, timeout) in [
        (1, 1, Style::Ascending, 10, None),
        (1, 1, Style::Ascending, 30, seconds(0.5)),
        (1, 1, Style::Descending, 20, seconds(0.5)),
        (1, 1, Style::OneDeadline, 2, seconds(2.0)),
        (1, 20, Style::Ascending, 10, seconds(5.0)),
        (1, 20, Style::Ascending, 15, None),
        (3, 1, Style::Ascending, 20, seconds(0.5)),
        (3, 5, Style::Ascending, 10, seconds(1.0)),
    ] {
        let case = format!("{members} members, {clients} x {style:?}, {limit} keys, {timeout:?}");
        let mut cluster = Cluster::with_keys(members, &[LIMIT]);
        let mut listers = Vec::from_iter((0..clients).map(|_| Lister::new(style, limit, timeout)));
        cluster.run(&mut listers, Duration::from_secs(45));
        let sum = |of: fn(&Lister) -> usize| listers.iter().map(of).sum::<usize>();
        assert_eq!(sum(|lister| lister.broken), 0, "{case}");
        assert!(sum(|lister| lister.lists) >= 5, "{case}: {} lists", sum(|lister| lister.lists));
        // Each member may begin a list before it hears of the others.
        let (bytes, max) = (sum(|lister| lister.bytes), 46_000 + members * KEYS * KEY_BYTES);
        assert!((40_000..=max).contains(&bytes), "{case}: {bytes} bytes");
    }
}

#[test]
fn pages_that_only_look_like_next_pages_get_the_rate_and_break_no_list() {
    for style in [Style::SamePage, Style::Sliding] {
        let mut cluster = Cluster::with_keys(1, &[LIMIT]);
        let mut listers = Vec::from_iter((0..4).map(|_| Lister::new(style, 20, seconds(0.5))));
        cluster.run(&mut listers, Duration::from_secs(20));
        let bytes: usize = listers.iter().map(|lister| lister.bytes).sum();
        assert!((18_000..=22_000).contains(&bytes), "{style:?}: {bytes} bytes");
        listers.push(Lister::new(Style::Ascending, 20, None));
        cluster.run(&mut listers, Duration::from_secs(10));
        assert_eq!((listers[4].lists, listers[4].broken), (1, 0), "{style:?}");
    }
}

#[test]
fn a_list_that_a_compaction_has_ended_is_not_slowed_down_again() {
    let mut cluster = Cluster::with_keys(1, &[LIMIT]);
    let mut listers = [Lister::new(Style::Ascending, 10, None)];
    for _ in 0..2 {
        cluster.run(&mut listers, Duration::from_millis(2500));
        apply(&mut cluster.store, "other", Some(b""));
        cluster.store.compact(cluster.store.revision()).unwrap();
        cluster.store.publish();
    }
    assert_eq!((listers[0].broken, listers[0].lists), (1, 1));
}

#[test]
fn a_read_is_rejected_at_once_if_its_turn_is_after_its_deadline() {
    let cluster = Cluster::with_keys(1, &[LIMIT]);
    assert_eq!(cluster.get(3000, None).1, Turn::Now);
    let (first, turn) = cluster.get(70_000, seconds(3.0));
    assert!(matches!(turn, Turn::Wait(_)));
    let Turn::Rejected(status) = cluster.get(500, seconds(3.0)).1 else { panic!("it waits") };
    assert_eq!(
        status.message,
        "graven: limit exceeded: this read's turn is after its deadline, so retry in 73 s or allow more time; \
         prefix \"/a/\" is limited to 1.0 kB read a second"
    );
    assert!(
        matches!(cluster.get(500, None).1, Turn::Rejected(status) if status.message.contains("over 60 s"))
    );
    drop(first);
    assert!(matches!(cluster.get(500, seconds(3.0)).1, Turn::Wait(_)), "a canceled read gives its turn back");
}

#[test]
fn a_small_first_page_passes_but_gives_no_turn_to_a_large_one() {
    let mut cluster = Cluster::with_keys(1, &[LIMIT]);
    cluster.get(100_000, None);
    let revision = cluster.store.revision();
    let mut first = cluster.read(0, &page("/a/", 1), seconds(3600.0)).unwrap();
    assert_eq!(first.admit_response(KEY_BYTES, revision, cluster.now).unwrap(), Turn::Now);
    let mut rest = cluster.read(0, &page(&key(1), KEYS), seconds(5.0)).unwrap();
    assert_eq!(rest.poll(cluster.now, Waker::noop()), Turn::Now);
    cluster.now += Duration::from_secs(1);
    assert!(matches!(rest.admit_large(cluster.now), Turn::Rejected(_)));
}

#[test]
fn small_reads_do_not_wait_behind_lists_in_small_pages() {
    for (members, clients, style, timeout, large_lists) in [
        (1, 1, Style::Ascending, None, 0),
        (1, 1, Style::OneDeadline, seconds(2.0), 0),
        (1, 10, Style::SamePage, seconds(0.5), 0),
        (1, 10, Style::Descending, seconds(1.0), 1),
        (3, 5, Style::Ascending, None, 0),
    ] {
        let case = format!("{members} members, {clients} x {style:?}");
        let mut cluster = Cluster::with_keys(members, &[LIMIT]);
        let mut listers = Vec::from_iter((0..clients).map(|_| Lister::new(style, 2, timeout)));
        listers.extend((0..large_lists).map(|_| Lister::new(Style::Ascending, 10, None)));
        // Kubernetes also sets a limit for a list that has only one page.
        let short_list = RangeRequest { range_end: key(1).into(), ..page("/a/", 2) };
        for range in [get(), short_list].iter().cycle().take(60) {
            cluster.run(&mut listers, Duration::from_millis(500));
            let mut read = cluster.read(0, range, None).unwrap();
            let turn = read.admit_response(50, cluster.store.revision(), cluster.now).unwrap();
            assert_eq!(turn, Turn::Now, "{case}");
        }
        let bytes = 60 * 50 + listers.iter().map(|lister| lister.bytes).sum::<usize>();
        assert!((25_000..=32_000 + KEYS * KEY_BYTES).contains(&bytes), "{case}: {bytes} bytes");
        assert!(style == Style::SamePage || listers.iter().all(|lister| lister.broken == 0), "{case}");
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn waiters_go_in_order_and_a_changed_limit_releases_them() {
    let mut cluster = Cluster::with_keys(1, &[LIMIT, "client=app,read-bytes=2000"]);
    cluster.get(3000, None);
    let [mut first, mut second, mut third] = [(); 3].map(|()| cluster.get(1000, None).0);
    let wakes = Arc::new(Wakes::default());
    let waker = &Waker::from(Arc::clone(&wakes));
    cluster.now += Duration::from_millis(2100);
    let has_turn = |read: &mut LimitedRead| read.poll(cluster.now, waker) == Turn::Now;
    assert_eq!([&mut third, &mut second, &mut first].map(has_turn), [false, false, true]);
    assert_eq!(wakes.0.swap(0, Ordering::Relaxed), 1);
    assert!(!has_turn(&mut second));
    drop(first);
    assert!(has_turn(&mut second) && !has_turn(&mut third));
    wakes.0.store(0, Ordering::Relaxed);
    cluster.load(&["prefix=/a/,read-bytes=1001"]);
    assert!(wakes.0.load(Ordering::Relaxed) == 1 && has_turn(&mut third));
}

#[test]
fn waiting_reads_have_a_bound() {
    let cluster = Cluster::with_keys(1, &["each-key=/a/,read-bytes=1000"]);
    let mut waiting = Vec::new();
    let mut fill = |number: usize| {
        let range = RangeRequest { key: key(number).into(), ..Default::default() };
        cluster.read(0, &range, None).unwrap().count(2000, cluster.now);
        let reads = std::iter::repeat_with(|| cluster.read(0, &range, None).unwrap());
        let before = waiting.len();
        waiting
            .extend(reads.map_while(|mut read| {
                matches!(read.admit_large(cluster.now), Turn::Wait(_)).then_some(read)
            }));
        waiting.len() - before
    };
    assert_eq!([0, 1, 2, 3, 4].map(&mut fill), [4096, 4096, 4096, 2638, 0]);
    drop(waiting);
    assert_eq!(cluster.members[0].waiting_bytes.load(Ordering::Relaxed), 0);
}
