//! Compares the sums with those of a list of all changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Options, OsFile, Store};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

/// For each key its changes: the revision, and the length of the value or `None` for a deletion.
#[derive(Default)]
struct Model(BTreeMap<Vec<u8>, Vec<(i64, Option<usize>)>>);

type Children = BTreeMap<Vec<u8>, [u64; 3]>;

impl Model {
    fn sums(&self, key: &[u8], compact: i64) -> [u64; 3] {
        let (changes, mut sums) = (&self.0[key], [0; 3]);
        for (index, &(revision, value)) in changes.iter().enumerate() {
            let bytes = (key.len() + value.unwrap_or(0)) as u64;
            match (value, changes.get(index + 1)) {
                (Some(_), None) => (sums[0], sums[1]) = (1, bytes),
                (Some(_), Some(next)) if next.0 > compact => sums[2] += bytes,
                (None, _) if revision > compact => sums[2] += bytes,
                _ => {}
            }
        }
        sums
    }

    /// Single keys are under the prefix itself with the order SIZE.
    fn children(&self, request: &pb::SpaceRequest, readable: &[KeyRange], compact: i64) -> Children {
        let mut children = Children::new();
        for key in self.0.keys().filter(|key| readable.iter().any(|range| range.contains(key))) {
            let Some(rest) = key.strip_prefix(&request.prefix[..]) else { continue };
            let parts =
                rest.split_inclusive(|byte| *byte == request.separator[0]).take(request.depth as usize);
            let below: Vec<_> = parts.filter(|part| part.ends_with(&request.separator)).collect();
            let is_key = below.is_empty() && request.order() == Order::Key;
            let name = if is_key { key.clone() } else { [&request.prefix[..], &below.concat()].concat() };
            let mut sums = self.sums(key, compact);
            if request.count_only {
                sums = [sums[0], 0, 0];
            }
            if sums != [0; 3] {
                children.entry(name).or_default().iter_mut().zip(sums).for_each(|(sum, more)| *sum += more);
            }
        }
        children
    }
}

fn numbers(sums: Option<pb::SpaceSums>) -> [u64; 3] {
    sums.map(|sums| [sums.keys, sums.live_bytes, sums.history_bytes]).unwrap()
}

fn open(dir: &tempfile::TempDir) -> Store {
    Store::open(Arc::new(OsFile::open(&dir.path().join("db")).unwrap()), Options::default()).unwrap()
}

fn random_key(rng: &mut ChaCha8Rng, max_len: usize) -> Vec<u8> {
    (0..rng.random_range(0..=max_len)).map(|_| b"//aab:\0\xff"[rng.random_range(0..8)]).collect()
}

fn write(store: &mut Store, model: &mut Model, rng: &mut ChaCha8Rng) {
    let revision = store.revision() + 1;
    let mut write = store.begin();
    for _ in 0..rng.random_range(1..4) {
        let mut key = [&b"/"[..], &random_key(rng, 4)].concat();
        // Beyond the limits of a summary's bound and of the tree's key.
        key.extend(vec![b'a'; [300, 2000].get(rng.random_range(0..80)).map_or(0, |len| *len)]);
        if rng.random_bool(0.7) {
            let len =
                [0, 1, 126, 127, 128, 129, 16_383, 16_384].get(rng.random_range(0..20)).map_or(9, |len| *len);
            write.put(&key, &vec![7; len], [0, 0, 5, -5][rng.random_range(0..4)]).unwrap();
            model.0.entry(key).or_default().push((revision, Some(len)));
        } else if write.delete(&key).unwrap() {
            model.0.entry(key).or_default().push((revision, None));
        }
    }
    write.finish().unwrap();
}

fn respond(
    index: &mut SpaceIndex,
    view: &View,
    request: &pb::SpaceRequest,
    scope: &Scope,
) -> pb::SpaceResponse {
    match request.count_only {
        true => count_children(view, request, scope).unwrap(),
        false => report(index, view, (request, scope), &mut || ControlFlow::Continue(())).unwrap().unwrap(),
    }
}

fn check_pages(
    index: &mut SpaceIndex,
    view: &View,
    mut request: pb::SpaceRequest,
    scope: &Scope,
    expected: Children,
) {
    let mut found = Vec::new();
    loop {
        let page = respond(index, view, &request, scope);
        found.extend(page.children.into_iter().map(|child| (child.name.to_vec(), numbers(child.sums))));
        request.start = page.next;
        if request.start.is_empty() {
            return assert_eq!(found, Vec::from_iter(expected), "{request:?}");
        }
    }
}

fn check_largest(response: pb::SpaceResponse, request: &pb::SpaceRequest, mut expected: Children) {
    let sum = |all: &mut dyn Iterator<Item = &[u64; 3]>| {
        all.fold([0; 3], |sum, one| [0, 1, 2].map(|at| sum[at] + one[at]))
    };
    assert_eq!(numbers(response.total), sum(&mut expected.values()), "{request:?}");
    assert_eq!(
        numbers(response.direct),
        expected.remove(&request.prefix[..]).unwrap_or_default(),
        "{request:?}"
    );
    assert_eq!(response.children.len(), expected.len().min(request.limit as usize));
    for child in response.children {
        let largest = expected.values().map(|sums| sums[1] + sums[2]).max();
        let sums = numbers(child.sums);
        assert_eq!(
            (expected.remove(&child.name[..]), largest),
            (Some(sums), Some(sums[1] + sums[2])),
            "{request:?}"
        );
    }
    assert_eq!(
        (numbers(response.others), response.other_children),
        (sum(&mut expected.values()), expected.len() as u64)
    );
}

#[test]
fn sums_equal_a_full_scan_across_writes_compactions_and_canceled_requests() {
    for seed in harness::test_size::seeds(0..6) {
        println!("seed {seed}");
        let (rng, dir) = (&mut ChaCha8Rng::seed_from_u64(seed), tempfile::tempdir().unwrap());
        let (mut store, mut model, mut index) = (open(&dir), Model::default(), SpaceIndex::default());
        for _ in 0..250 {
            (0..rng.random_range(0..20)).for_each(|_| write(&mut store, &mut model, rng));
            let revision = store.revision() - rng.random_range(0..150);
            if revision > store.compact_revision().max(0) && rng.random_bool(0.15) {
                store.compact(revision).unwrap();
            }
            store.compact_slice(rng.random_range(1..40)).unwrap();
            store.publish();
            let view = store.reader().view();
            let by_key = rng.random_bool(0.4);
            let request = pb::SpaceRequest {
                prefix: [&b"/"[..rng.random_range(0..2)], &random_key(rng, 1)].concat().into(),
                separator: Bytes::from_static(if rng.random_bool(0.8) { b"/" } else { b":" }),
                depth: if by_key { 1 } else { rng.random_range(1..4) },
                order: i32::from(by_key),
                limit: rng.random_range(1..30),
                count_only: by_key && rng.random_bool(0.3),
                ..pb::SpaceRequest::default()
            };
            let range = |key: &'static str, end: &'static str| KeyRange::from_etcd(key.into(), end.into());
            let some = vec![range("//", "//:"), range("/a", "/a\0"), range("/a/", "/aa"), range("/b:", "\0")];
            let readable = rng.random_bool(0.3).then_some(some);
            let scope = Scope::new(readable.clone());
            if !request.count_only && rng.random_bool(0.3) {
                let mut left = rng.random_range(0..5);
                let pause = &mut || {
                    left -= 1;
                    if left < 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                };
                let response = report(&mut index, &view, (&request, &scope), pause).unwrap();
                assert_eq!(response.is_none(), left < 0);
                continue;
            }
            let expected =
                model.children(&request, &readable.unwrap_or(vec![KeyRange::all()]), view.compact_revision());
            match by_key {
                true => check_pages(&mut index, &view, request, &scope, expected),
                false => check_largest(respond(&mut index, &view, &request, &scope), &request, expected),
            }
        }
    }
}

#[test]
fn later_requests_read_no_keys_even_after_writes_and_a_compaction() {
    struct Counter(usize);
    impl Visitor for Counter {
        fn key(&mut self, _: &[u8], _: KeySizes) -> ControlFlow<()> {
            self.0 += 1;
            ControlFlow::Continue(())
        }
        fn summary(&mut self, summary: &index::Summary) -> Option<ControlFlow<()>> {
            summary
                .child_len(&crate::usage::grouping::Grouping::new(b"/", b"", 1))
                .map(|_| ControlFlow::Continue(()))
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut store, mut index) = (open(&dir), SpaceIndex::default());
    for expected in [3000, 0, 0] {
        let before = store.revision();
        for number in 0..3000 {
            let mut write = store.begin();
            write.put(format!("/{}/{number}", number % 7).as_bytes(), b"value", 0).unwrap();
            write.finish().unwrap();
        }
        store.compact(before).unwrap();
        store.publish();
        let (view, mut keys, pause) = (store.reader().view(), Counter(0), &mut || ControlFlow::Continue(()));
        assert!(index.follow(&view, pause).unwrap().is_continue());
        walk(&mut index, &view, [KeyRange::prefix(b"/")].into_iter(), &mut keys, pause).unwrap();
        assert_eq!(keys.0, expected);
    }
}
