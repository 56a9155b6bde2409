//! Point-in-time restore. The member is killed and the object store is unreachable for a while, under load. Then random
//! revisions are restored and compared with what the clients recorded.
//!
//! `BACKUP_TEST_WRITES` (for each of five phases) and `BACKUP_TEST_RESTORES` configure the run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::{DeleteRangeRequest, HashKvRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use harness::test_size::{sized, variable};
use harness::test_support::{Server, wait_until};
use tests::{Clients, SeededRng};
use tokio::task::JoinSet;

use super::{BackupStore, wait_for_metric};

const WRITES_PER_SECOND: u32 = 5000;
const WRITERS: u32 = 100;
const KEYS: usize = 300;

/// For each acknowledged revision, the key that it changed and the new value.
type Record = Arc<Mutex<BTreeMap<i64, (Bytes, Option<Bytes>)>>>;
/// Each key's value and mod revision.
type Keys = BTreeMap<Bytes, (Bytes, i64)>;

#[tokio::test(flavor = "multi_thread")]
async fn any_moment_can_be_restored() {
    let (store, record) = (BackupStore::new(), Record::default());
    let seed = harness::test_size::seed(15);
    println!("seed {seed}");
    let mut rng = SeededRng::new(seed);
    // Frequent checkpoints, so that after a kill the WAL no longer has all that the backup lacks.
    let checkpoints = sized("--checkpoint-bytes=16384", "--checkpoint-bytes=131072");
    let mut server = store.member(&[checkpoints, "--backup-checkpoint-interval=3s"]);
    for (is_reachable, is_killed) in
        [(true, true), (false, false), (true, false), (false, true), (true, false)]
    {
        if is_reachable {
            store.connect()
        } else {
            store.disconnect()
        }
        let mut writers = load(&server, &record, &mut rng).await;
        if is_killed {
            server.kill().unwrap();
        }
        writers.shutdown().await;
        if is_killed {
            server.restart().unwrap();
        }
        if !is_reachable {
            wait_until("a warning", || server.log().contains("backup failed"));
        }
    }
    let (newest, ..) = state(&server, 0).await;
    wait_for_metric(&server, "revision", newest);
    wait_until("one history without a gap", || matches!(store.ranges()[..], [(1, _, false)]));

    let restores = variable("BACKUP_TEST_RESTORES").unwrap_or(sized(3, 15));
    let mut revisions: Vec<i64> = (0..restores).map(|_| rng.between(2, newest)).collect();
    revisions.push(newest);
    let (record, mut keys) = (record.lock().unwrap().clone(), Keys::new());
    for revision in 2..=newest {
        match record.get(&revision).cloned() {
            Some((key, Some(value))) => _ = keys.insert(key, (value, revision)),
            Some((key, None)) => _ = keys.remove(&key),
            // The response for this revision was lost when the member or the writer stopped.
            None if record.contains_key(&(revision + 1)) || revisions.contains(&revision) => {
                keys = state(&server, revision).await.1
            }
            None => {}
        }
        if revisions.contains(&revision) {
            let restored = store.restored(&[&format!("--to-revision={revision}")]);
            let (.., hash) = state(&server, revision).await;
            assert!(
                state(&restored, 0).await == (revision, keys.clone(), hash),
                "revision {revision} differs"
            );
        }
    }
    println!("{} of {newest} revisions restored", revisions.len());
}

/// Starts the writers, and returns once one phase's writes are acknowledged. The writers keep running.
async fn load(server: &Server, record: &Record, rng: &mut SeededRng) -> JoinSet<Option<()>> {
    let clients = Clients::connect(&server.endpoint()).await.unwrap();
    let count = || record.lock().unwrap().len();
    let (before, begun) = (count(), Instant::now());
    let writers = (0..WRITERS)
        .map(|_| write(clients.clone(), Arc::clone(record), SeededRng::new(rng.next_u64())))
        .collect();
    let writes: usize = variable("BACKUP_TEST_WRITES").unwrap_or(sized(250, 2000));
    wait_until("writes", || count() >= before + writes);
    println!("{:.0} writes per second", (count() - before) as f64 / begun.elapsed().as_secs_f64());
    writers
}

/// Writes until the member exits.
async fn write(mut clients: Clients, record: Record, mut rng: SeededRng) -> Option<()> {
    let mut pace = tokio::time::interval(Duration::from_secs(1) * WRITERS / WRITES_PER_SECOND);
    pace.tick().await;
    loop {
        let key = Bytes::from(format!("key{}", rng.below(KEYS)));
        let value = (!rng.one_in(8)).then(|| Bytes::from(rng.bytes(100)));
        let header = match value.clone() {
            Some(value) => {
                let request = PutRequest { key: key.clone(), value, ..PutRequest::default() };
                clients.kv.put(request).await.map(|response| response.into_inner().header)
            }
            None => {
                let request = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
                let response = clients.kv.delete_range(request).await.map(tonic::Response::into_inner);
                response.map(|response| response.header.filter(|_| response.deleted == 1))
            }
        };
        match header {
            Ok(Some(header)) => _ = record.lock().unwrap().insert(header.revision, (key, value)),
            Ok(None) => continue,
            Err(status) if status.code() == tonic::Code::Unknown => return None,
            // Too many requests or a timeout, on a busy machine.
            Err(_) => {}
        }
        pace.tick().await;
    }
}

/// The newest revision, the keys at `revision`, and the hash of the history up to it.
async fn state(server: &Server, revision: i64) -> (i64, Keys, u32) {
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
    let found = clients.kv.range(all).await.unwrap().into_inner();
    let keys = found.kvs.into_iter().map(|kv| (kv.key, (kv.value, kv.mod_revision))).collect();
    let hash = clients.maintenance.hash_kv(HashKvRequest { revision }).await.unwrap().into_inner().hash;
    (found.header.unwrap().revision, keys, hash)
}
