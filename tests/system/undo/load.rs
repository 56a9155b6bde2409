//! A large undo beside writers, which is killed and continued. `UNDO_TEST_KEYS` is the number of keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb::DeleteRangeRequest;
use harness::test_size::{sized, variable};
use tests::SeededRng;

use super::*;
use crate::backup::{BackupStore, wait_for_metric};

const WRITERS: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// The revision, the key, and its new value.
type Write = (i64, Bytes, Option<Bytes>);

#[test]
fn from_history() {
    undo_beside_writers(&Fixture::start(&[]), None);
}

fn undo_beside_writers(cluster: &Fixture, backup: Option<&BackupStore>) {
    // The output must overflow a pipe, so that the undo cannot end before it is killed.
    let count = variable("UNDO_TEST_KEYS").unwrap_or(sized(4000, 8000));
    let seed = harness::test_size::seed(1);
    println!("seed {seed}");
    cluster.fill("/a/", 0..count, &"good".repeat(25));
    let (revision, recorded) = (cluster.revision(), cluster.keys(0));
    cluster.ctl("del /a/ --prefix");
    cluster.fill("/a/", (0..count + count / 5).step_by(3), "bad");
    let as_of = cluster.revision();
    let mut undo = format!("undo /a/ --to-revision {revision}");
    if let Some(store) = backup {
        cluster.ctl(&format!("compaction {as_of} --physical"));
        cluster.expect(&undo, 1, &["is compacted"]);
        wait_for_metric(&cluster.server, "revision", as_of);
        undo += &format!(" {}", store.flags().join(" "));
    }

    let (stop, began) = (Arc::new(AtomicBool::new(false)), Instant::now());
    cluster.fill("/a/", 1..2, "later");
    let writer =
        |number| write(cluster.clients.clone(), count, SeededRng::new(seed + number as u64), stop.clone());
    let writers: Vec<_> = (0..WRITERS).map(|number| cluster.runtime.spawn(writer(number))).collect();
    let command = cluster.begin(&format!("{undo} --as-of {as_of}")).interrupt();
    let killed_at = cluster.revision();
    let (lines, code) = Running::begin(&mut pasted(&command)).finish();
    stop.store(true, Ordering::Relaxed);
    let mut writes: Vec<Write> =
        writers.into_iter().flat_map(|task| cluster.runtime.block_on(task).unwrap()).collect();
    writes.push((as_of + 1, key("/a/", 1), Some("later 1".into())));
    writes.sort();
    let result = &lines.last().unwrap()["result"];
    println!("{count} keys in {:.1?}, beside {} writes: {result}", began.elapsed(), writes.len());

    // No write is lost, and all other keys are as recorded.
    let (end, found) =
        (result["revision"].as_i64().unwrap(), cluster.keys(result["revision"].as_i64().unwrap()));
    let puts = writes.iter().filter(|(revision, _, value)| *revision <= killed_at && value.is_some());
    let put_before_the_kill: BTreeSet<Bytes> = puts.map(|(_, key, _)| key.clone()).collect();
    let (mut expected, mut written) = (recorded.clone(), BTreeSet::new());
    for (_, key, value) in writes.into_iter().filter(|(revision, ..)| *revision <= end) {
        written.insert(key.clone());
        match value {
            Some(value) => _ = expected.insert(key, (value, 0)),
            None => _ = expected.remove(&key),
        }
    }
    let conflicts: BTreeSet<Bytes> = keys_with("conflict", &lines).into_iter().collect();
    for key in recorded.keys().chain(found.keys()).chain(&written) {
        // A guard cannot see that a missing key was created and deleted again during a run. That run reports it at its
        // end, unless it is killed.
        let is_recreated = !expected.contains_key(key)
            && found.get(key) == recorded.get(key)
            && (conflicts.contains(key) || put_before_the_kill.contains(key));
        assert!(found.get(key) == expected.get(key) || is_recreated, "{key:?} is {:?}", found.get(key));
        assert!(found.get(key) == recorded.get(key) || conflicts.contains(key), "{key:?} is not reported");
    }
    assert!(code == INCOMPLETE && conflicts.is_subset(&written), "{:?}", conflicts.difference(&written));
}

async fn write(mut clients: Clients, count: usize, mut rng: SeededRng, stop: Arc<AtomicBool>) -> Vec<Write> {
    let mut writes = Vec::new();
    // On a slow machine, most keys must still be left to the undo.
    while !stop.load(Ordering::Relaxed) && writes.len() < count / WRITERS / 5 {
        let key = key("/a/", rng.below(count + count / 5));
        if rng.one_in(4) {
            let request = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
            let response = clients.kv.delete_range(request).await.unwrap().into_inner();
            writes.extend((response.deleted == 1).then(|| (response.header.unwrap().revision, key, None)));
        } else {
            let value = Bytes::from(rng.bytes(20));
            let request = PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() };
            writes.push((
                clients.kv.put(request).await.unwrap().into_inner().header.unwrap().revision,
                key,
                Some(value),
            ));
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    writes
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn from_the_backup_after_a_compaction() {
        let store = BackupStore::new();
        undo_beside_writers(&Fixture::of(store.member(&[])), Some(&store));
    }
}
