//! Limiters over a real store, on a clock that the tests move.

mod dry_runs;
mod expiry;
mod reads;
mod small_reads;

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use engine::{KeyRange, Options, OsFile, Store};
use harness::fake_disk;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget};
use state::auth::AuthPolicy;

use crate::limiter::{Limit, Limiter, Put, StoredLimit, Turn, Write, limit_roles};

/// Members that share one store, as if replication took no time.
struct Cluster {
    store: Store,
    members: Vec<Arc<Limiter>>,
    now: Instant,
}

impl Cluster {
    fn new(members: usize, limits: &[&str]) -> Cluster {
        let store = Store::open(Arc::new(OsFile::new(fake_disk::memory_file())), Options::default()).unwrap();
        Cluster::over(store, members, limits)
    }

    fn over(store: Store, members: usize, limits: &[&str]) -> Cluster {
        let members = (0..members).map(|_| Arc::default()).collect();
        let cluster = Cluster { store, members, now: Instant::now() };
        cluster.load(limits);
        cluster.tick();
        cluster
    }

    /// A later limit has a higher version.
    fn load(&self, limits: &[&str]) {
        let mut policy = AuthPolicy::default();
        for (limit, version) in limits.iter().zip(9..) {
            let role = format!("graven-limit:{limit},version={version}");
            assert!(StoredLimit::parse(&role).is_some(), "{role}");
            policy.roles.insert(role.into(), Arc::default());
        }
        self.members.iter().for_each(|member| member.load(limit_roles(&policy), self.now, Duration::ZERO));
    }

    fn tick(&self) {
        for member in &self.members {
            member.measure(&self.store.reader(), || ControlFlow::Continue(())).unwrap();
            member.sweep(self.now);
            for report in member.take_reports() {
                assert!(report.len() < 64 << 10);
                let peers = self.members.iter().filter(|peer| !Arc::ptr_eq(peer, member));
                peers.for_each(|peer| peer.add_report(&report, self.now).unwrap());
            }
        }
    }

    fn admit(&self, member: usize, puts: &[(&[u8], &[u8])]) -> Result<(), String> {
        self.admit_puts(
            member,
            &Vec::from_iter(puts.iter().map(|(key, value)| Put { key, value, keeps_value: false })),
        )
    }

    fn admit_puts(&self, member: usize, puts: &[Put<'_>]) -> Result<(), String> {
        let (limiter, reader) = (&self.members[member], &self.store.reader());
        let (client, members) = (&limiter.client("app"), &|| self.members.len());
        let exceeded = limiter
            .admit_write(&Write { puts, client, reader, members, now: self.now, is_dry_run: false })
            .unwrap();
        exceeded.map_or(Ok(()), |status| Err(status.message.into()))
    }

    fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Result<(), String> {
        self.admit(0, &[(key.as_bytes(), value.as_ref())])?;
        apply(&mut self.store, key, Some(value.as_ref()));
        Ok(())
    }

    fn reads(&self, key: &[u8], end: &[u8], bytes: usize) -> bool {
        let range =
            RangeRequest { key: key.to_vec().into(), range_end: end.to_vec().into(), ..Default::default() };
        let read = self.read(0, &range, None);
        read.is_none_or(|mut read| read.admit_response(bytes, 0, self.now).unwrap() == Turn::Now)
    }

    /// The first bound of each limit.
    fn used(&self) -> Vec<u64> {
        self.members[0].list(self.now).iter().map(|limit| limit.usage[0].used).collect()
    }
}

fn apply(store: &mut Store, key: &str, value: Option<&[u8]>) {
    let mut write = store.begin();
    match value {
        Some(value) => _ = write.put(key.as_bytes(), value, 0).unwrap(),
        None => _ = write.delete(key.as_bytes()).unwrap(),
    }
    write.finish().unwrap();
    store.publish();
}

#[test]
fn frequent_requests_far_below_a_rate_rarely_lock_the_rule_and_never_exceed_it() {
    const MAX: usize = 40_960;
    for (name, measure) in [("writes", Measure::Writes), ("read-bytes", Measure::ReadBytes)] {
        let cluster = Cluster::new(1, &[&format!("prefix=/,{name}={MAX}")]);
        let passes = |_: &usize| match measure {
            Measure::Writes => cluster.admit(0, &[(b"/k", b"")]).is_ok(),
            _ => cluster.reads(b"/k", b"", 1),
        };
        assert_eq!((0..MAX / 2).take_while(passes).count(), MAX / 2);
        let table = cluster.members[0].table.load();
        let locked = table.rules[0].with(&[], |counters| counters.buckets[measure as usize].takes);
        assert!(locked < 4000, "{name}: {locked}");
        let more = (0..MAX).take_while(passes).count();
        assert!((MAX / 2 - 10..=MAX / 2).contains(&more), "{name}: {more}");
    }
}

#[test]
fn a_client_at_ten_times_its_rate_gets_the_rate_through_any_number_of_members() {
    for (members, rate) in [(1, 100), (3, 10), (3, 100), (3, 1000), (5, 100)] {
        let mut cluster = Cluster::new(members, &[&format!("prefix=/,writes={rate}")]);
        let mut seconds = [0; 8];
        for request in 0..80 * rate {
            seconds[request / (10 * rate)] +=
                usize::from(cluster.admit(request % members, &[(b"/k", b"")]).is_ok());
            cluster.now += Duration::from_millis(100) / rate as u32;
            if request % (rate / 5) == 0 {
                cluster.tick();
            }
        }
        println!("{members} members, {rate} a second: {seconds:?}");
        for length in 3..=8 {
            let (sum, allowed) = (seconds[..length].iter().sum::<usize>(), length * rate);
            assert!(sum.abs_diff(allowed) <= allowed / 10, "{sum} in {length} s");
        }
        assert!(rate < 100 || seconds[1..].iter().all(|admitted| *admitted <= rate + rate / 10));
        cluster.tick();
        let rejected = cluster.members[0].list(cluster.now)[0].usage[0].rejected;
        assert_eq!(rejected as usize + seconds.iter().sum::<usize>(), 80 * rate);
    }
}

#[test]
fn a_write_counts_once_if_a_compaction_removes_its_change_before_it_is_followed() {
    let mut cluster = Cluster::new(1, &["prefix=/,keys=3"]);
    cluster.put("/applied", "").unwrap();
    cluster.store.compact(cluster.store.revision()).unwrap();
    cluster.store.publish();
    cluster.admit(0, &[(b"/in-flight", b"")]).unwrap();
    cluster.tick();
    assert_eq!(cluster.used(), [1]);
    cluster.admit(0, &[(b"/third", b"")]).unwrap();
    assert!(cluster.admit(0, &[(b"/fourth", b"")]).is_err());
}

#[test]
fn a_client_within_its_rate_may_send_bursts() {
    let mut cluster = Cluster::new(3, &["client=app,writes=50"]);
    for second in 0..10 {
        (0..50).for_each(|_| cluster.admit(second % 3, &[(b"k", b"")]).unwrap());
        cluster.tick();
        cluster.now += Duration::from_secs(1);
    }
}

#[test]
fn a_value_above_the_rate_passes_and_delays_the_next() {
    let mut cluster = Cluster::new(1, &["each-key=/,write-bytes=1000"]);
    let admitted = (0..550).filter(|_| {
        cluster.now += Duration::from_millis(100);
        cluster.tick();
        cluster.put("/k", [0; 9998]).is_ok()
    });
    assert_eq!(admitted.count(), 6);
    cluster.put("/other", "").unwrap();
}

#[test]
fn a_put_that_keeps_its_value_writes_it_again_and_adds_no_size() {
    let mut cluster = Cluster::new(1, &["key=/k,write-bytes=1000,bytes=602"]);
    apply(&mut cluster.store, "/k", Some(&[0; 600]));
    cluster.tick();
    let touch = [Put { key: b"/k", value: b"", keeps_value: true }];
    assert_eq!([(); 3].map(|()| cluster.admit_puts(0, &touch).is_ok()), [true, true, false]);
    assert_eq!(cluster.used(), [2 * 602]);
}

#[test]
fn a_rejected_write_uses_up_no_other_limit() {
    let limits = ["prefix=/,writes=4", "each-child=/,depth=1,separator=/,writes=2", "key=/b/k,bytes=0"];
    let mut cluster = Cluster::new(1, &limits);
    assert_eq!((0..9).filter(|key| cluster.put(&format!("/a/{key}"), "").is_ok()).count(), 2);
    assert_eq!(
        cluster.put("/a/k", "").unwrap_err(),
        r#"graven: limit exceeded at "/a/": each child of "/" is limited to 2 writes a second"#
    );
    for (key, code, is_rate) in [("/a/k", 8, true), ("/a/k", 2, false), ("/b/k", 8, false)] {
        assert_eq!(crate::limiter::is_rate_rejection(code, &cluster.put(key, "").unwrap_err()), is_rate);
    }
    let results = ["/b/k", "/b/k2", "/c/k", "/d/k", "other"].map(|key| cluster.put(key, "").is_ok());
    assert_eq!(results, [false, true, true, false, true]);
}

#[test]
fn only_growth_beyond_a_size_is_rejected() {
    let mut cluster = Cluster::new(3, &["prefix=/,bytes=20,keys=2", "each-key=e,bytes=3"]);
    assert!(cluster.admit(0, &[(b"/a", b""), (b"/b", b""), (b"/c", b"")]).is_err());
    cluster.put("/a", [0; 8]).unwrap();
    cluster.put("/b", [0; 4]).unwrap();
    assert!(cluster.put("/c", "").unwrap_err().ends_with("2 keys"));
    cluster.put("/b", [0; 8]).unwrap();
    assert!(cluster.put("/b", [0; 9]).unwrap_err().ends_with("20 B"));
    cluster.put("/b", [1; 8]).unwrap();
    apply(&mut cluster.store, "/a", None);
    // This write is never applied.
    cluster.admit(0, &[(b"/lost", b"")]).unwrap();
    assert!(cluster.put("/c", "").is_err());
    cluster.now += Duration::from_secs(2);
    cluster.tick();
    cluster.put("/c", "").unwrap();
    assert_eq!(["12", "123"].map(|value| cluster.put("e", value).is_ok()), [true, false]);
}

#[test]
fn concurrent_writes_through_all_members_stay_near_a_size() {
    for in_flight in [1, 30, 700, 3000] {
        let mut cluster = Cluster::new(3, &["prefix=/,keys=1000"]);
        for batch in Vec::from_iter(0..3000).chunks(in_flight) {
            let admit = |at: usize| {
                Some(format!("/{at}")).filter(|key| cluster.admit(at % 3, &[(key.as_bytes(), b"")]).is_ok())
            };
            for key in batch.iter().copied().filter_map(admit).collect::<Vec<_>>() {
                apply(&mut cluster.store, &key, Some(b""));
            }
        }
        cluster.tick();
        assert!((1000..=1100).contains(&cluster.used()[0]), "{in_flight}: {:?}", cluster.used());
    }
}

#[test]
fn sizes_stay_exact_through_compactions_and_writes_during_a_scan() {
    let limits = ["prefix=/,bytes=1", "prefix=/1,bytes=1", "prefix=/11,bytes=1", "prefix=/2,bytes=1"];
    let (rng, mut cluster) = (&mut ChaCha8Rng::seed_from_u64(1), Cluster::new(1, &[]));
    for round in 0..60 {
        let count = rng.random_range(1..=4);
        cluster.load(&limits[..count]);
        let Cluster { store, members, now } = &mut cluster;
        let (limiter, reader) = (&members[0], &store.reader());
        let mut change = || {
            let value = rng.random_bool(0.7).then(|| vec![0; rng.random_range(0..50)]);
            apply(store, &format!("/{}", rng.random_range(0..30)), value.as_deref());
            match rng.random_range(0..100) {
                0 => _ = store.compact(store.revision()),
                1..20 => {
                    let (puts, client) =
                        (&[Put { key: b"/new", value: b"", keeps_value: false }], &limiter.client(""));
                    assert!(
                        limiter
                            .admit_write(&Write {
                                puts,
                                client,
                                reader,
                                members: &|| 1,
                                now: *now,
                                is_dry_run: false
                            })
                            .unwrap()
                            .is_some()
                    );
                }
                _ => {}
            }
            ControlFlow::Continue(())
        };
        (0..20).for_each(|_| _ = change());
        limiter.measure(reader, change).unwrap();
        cluster.tick();
        let view = cluster.store.reader().view();
        let sum = |prefix: &str| {
            let mut sum = 0;
            let add = |_: &[u8], sizes: engine::KeySizes| {
                sum += sizes.live_bytes.cast_unsigned();
                ControlFlow::Continue(())
            };
            _ = view.contents().key_sizes(&KeyRange::prefix(prefix.as_bytes()), add).unwrap();
            sum
        };
        assert_eq!(cluster.used(), ["/", "/1", "/11", "/2"].map(sum)[..count], "round {round}");
    }
}

/// A store whose values are corrupt wherever they consist of `UNREAD`, so that reading one fails.
fn store_with_unreadable_values(memory_bytes: u64) -> Store {
    const UNREAD: u8 = 0xab;
    let file = fake_disk::memory_file();
    let open = || {
        let file = OsFile::new(file.try_clone().unwrap()).with_cache_checks(memory_bytes);
        Store::open(Arc::new(file), Options::default()).unwrap()
    };
    let mut store = open();
    for (round, prefix) in [(0, "/limited/a"), (1, "/limited/a"), (0, "/limited/b"), (0, "/other")] {
        for key in 0..100 {
            // Few enough values that a deletion reads them before it turns to a scan.
            let byte = if (prefix, key < 70) == ("/limited/a", true) && round == 1 { 0 } else { UNREAD };
            apply(&mut store, &format!("{prefix}/{key:02}"), Some(&[byte; 20_000]));
        }
    }
    let mut write = store.begin();
    (0..5000).for_each(|key| _ = write.put(format!("/other/small/{key}").as_bytes(), b"", 0).unwrap());
    write.finish().unwrap();
    store.checkpoint_now().unwrap();
    drop(store);
    let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let last = bytes.chunks(4096).rposition(|page| page == [UNREAD; 4096]).unwrap();
    // Opening reads the newest extent, which may begin with the last value.
    for (page, _) in
        bytes.chunks(4096).enumerate().take(last - 16).filter(|(_, page)| *page == [UNREAD; 4096])
    {
        file.write_all_at(&[0], page as u64 * 4096).unwrap();
    }
    assert!(open().reader().view().get(b"/limited/b/00", 0).unwrap().unwrap().value().is_err());
    open()
}

fn delete_prefix(cluster: &mut Cluster, prefix: &str) {
    let view = cluster.store.reader().view();
    let mut keys = view.range(&KeyRange::prefix(prefix.as_bytes()), 0).heads_only();
    let mut write = cluster.store.begin();
    while let Some(item) = keys.try_next().unwrap() {
        write.delete(item.key).unwrap();
    }
    write.finish().unwrap();
    cluster.store.publish();
}

#[test]
fn a_number_of_keys_needs_no_value() {
    let limits = ["prefix=/limited/,keys=200", "each-child=/limited/,depth=1,separator=/,keys=100"];
    let mut cluster = Cluster::over(store_with_unreadable_values(1 << 40), 1, &limits);
    assert_eq!(cluster.used(), [200, 100]);
    cluster.put("/limited/b/00", "new").unwrap();
    assert!(cluster.put("/limited/b/new", "").is_err());
    delete_prefix(&mut cluster, "/limited/b/");
    cluster.tick();
    assert_eq!(cluster.used(), [100, 100]);
}

#[test]
fn the_bytes_of_a_large_store_come_from_the_index_and_other_keys_cause_no_scan() {
    let mut cluster = Cluster::over(store_with_unreadable_values(1 << 20), 1, &["prefix=/limited/,bytes=1"]);
    assert_eq!(cluster.used(), [200 * 20_013]);
    delete_prefix(&mut cluster, "/other/");
    let mut pauses = 0;
    let pause = || {
        pauses += 1;
        ControlFlow::Continue(())
    };
    cluster.members[0].measure(&cluster.store.reader(), pause).unwrap();
    assert_eq!((pauses, cluster.used()), (1, vec![200 * 20_013]), "two slices, and no pause for a key");
    delete_prefix(&mut cluster, "/limited/a/");
    cluster.tick();
    assert_eq!(cluster.used(), [100 * 20_013]);
}

#[test]
fn a_read_counts_under_the_limits_that_cover_all_of_it() {
    let cluster =
        Cluster::new(1, &["prefix=/a/,read-bytes=100", "prefix=b%FF,read-bytes=0", "key=k,read-bytes=0"]);
    assert!(cluster.reads(b"/a/", b"/a0", 500));
    for (key, end) in
        [(&b"/a/k"[..], &b""[..]), (b"/a/k\0", b"/a0"), (b"/a/b", b"/a/x"), (b"b\xff", b"c"), (b"k", b"")]
    {
        assert!(!cluster.reads(key, end, 500), "{key:?}");
    }
    for (key, end) in [("/", "0"), ("/a/", "/b"), ("/a/", "\0"), ("/b", ""), ("k", "l"), ("k2", "")] {
        assert!(cluster.reads(key.as_bytes(), end.as_bytes(), 500), "{key} {end}");
    }
    cluster.load(&["client=app,read-bytes=0"]);
    assert_eq!(
        ["health", "/registry/health", "k"].map(|key| cluster.reads(key.as_bytes(), b"", 30)),
        [true, true, false]
    );
}

#[test]
fn kubernetes_can_mark_an_object_as_deleted() {
    let json = br#"{"apiVersion":"a/v1","kind":"A","metadata":{"deletionTimestamp":"2030-01-01T00:00:00Z"}}"#;
    for marked in [&b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\x01"[..], json] {
        for bound in ["writes", "bytes"] {
            let mut cluster = Cluster::new(1, &[&format!("prefix=/,{bound}=0")]);
            apply(&mut cluster.store, "/registry/pods/a", Some(b"k8s\0"));
            assert!(cluster.put("/registry/pods/a", b"k8s\0\x12\x02\x0a\0").is_err());
            assert!(cluster.put("/registry/pods/new", marked).is_err());
            cluster.put("/registry/pods/a", marked).unwrap();
            assert_eq!(cluster.put("/registry/pods/a", marked).is_ok(), bound == "bytes");
            cluster.put("/registry/pods/a", b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\0").unwrap();
        }
    }
}

#[test]
fn the_highest_version_holds() {
    let mut cluster = Cluster::new(1, &["prefix=/,writes=0", "prefix=/,keys=1"]);
    assert_eq!(["/a", "/b"].map(|key| cluster.put(key, "").is_ok()), [true, false]);
    cluster.load(&[]);
    assert!(!cluster.members[0].is_active());
}

#[test]
fn idle_children_are_forgotten() {
    let mut cluster = Cluster::new(2, &["each-key=,writes=1"]);
    (0..3000_u32).for_each(|key| cluster.admit(0, &[(&key.to_be_bytes(), b"")]).unwrap());
    cluster.tick();
    assert!(cluster.admit(1, &[(&2999_u32.to_be_bytes(), b"")]).is_err());
    cluster.now += Duration::from_secs(2);
    cluster.tick();
    cluster.members[1].table.load().rules[0].retain(|child, _| panic!("{child:?}"));
}

#[test]
fn any_prefix_has_a_role_and_invalid_limits_have_none() {
    let target = LimitTarget { name: (0..=255).collect(), ..LimitTarget::default() };
    let limit = Limit::new(Some(&target), &[LimitBound { measure: Measure::Keys.into(), max: 0 }]).unwrap();
    let stored = StoredLimit::next(&[], &limit).unwrap();
    assert_eq!(StoredLimit::parse(&stored.role()), Some(stored));
    for limit in [
        "prefix=/",
        "prefix=%2,keys=1",
        "key=,writes=1",
        "key=k,keys=1",
        "prefix=/,keys=1,keys=1",
        "prefix=/,new=1",
        "prefix=/,keys=1@",
        "prefix=/,keys=1@-5",
        "prefix=/,keys=1@5@6",
        "prefix=/,writes=1@5,keys=1",
    ] {
        assert_eq!(StoredLimit::parse(&format!("graven-limit:{limit},version=1")), None, "{limit}");
    }
}

#[test]
fn the_index_finds_every_rule_whose_prefix_a_key_has() {
    for seed in harness::test_size::seeds(0..100) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut name = || {
            (0..rng.random_range(1..7)).map(|_| ['a', 'b', 'z'][rng.random_range(0..3)]).collect::<String>()
        };
        let scopes = ["prefix", "each-key"].iter().cycle().take(seed as usize % 100);
        let limits: Vec<_> = scopes.map(|scope| format!("{scope}={},writes=1", name())).collect();
        let cluster = Cluster::new(1, &limits.iter().map(String::as_str).collect::<Vec<_>>());
        let table = cluster.members[0].table.load();
        for key in (0..200).map(|_| name()) {
            let all =
                table.rules.iter().rev().filter(|rule| key.as_bytes().starts_with(&rule.limit.target.name));
            let found = table.writes.find(key.as_bytes()).map(|rule| &rule.role);
            assert!(found.eq(all.map(|rule| &rule.role)), "seed {seed}, key {key}");
        }
    }
}
