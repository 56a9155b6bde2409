//! Seeded mixes of clients that do not read, large writes, a neighbor that fills the disk, and restarts. A client with
//! small requests is served throughout, and deleting and compacting always makes room.
//!
//! `GRAVEN_LIMITS_SEED` selects the seed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use fake_disk::FailingFile;
use rand::{RngExt, SeedableRng};
use server::maintenance::CheckpointPolicy;
use tonic::Code;
use tonic::transport::Channel;

use crate::member::{Running, Setup, get, put, run};
use crate::slow_readers::{start_call, write};

const STEPS: usize = 30;
/// Enough for a response that is sent while it is read.
const LARGE_KEYS: usize = 16;

struct Workload {
    member: Running,
    file: Arc<FailingFile>,
    kv: KvClient<Channel>,
    unread: Vec<h2::RecvStream>,
    value: String,
}

impl Workload {
    /// The member has the lowest limit for changes, 32 MiB.
    async fn start(dir: &Path) -> Workload {
        let file = Arc::new(FailingFile::open(&dir.join("db")));
        let checkpoints = CheckpointPolicy { dirty_bytes: 8 << 20, ..CheckpointPolicy::default() };
        let member =
            Running::start_with(dir, Setup { checkpoints, file: Some(file.clone()), ..Setup::default() });
        let kv = KvClient::new(member.channel().await);
        Workload { member, file, kv, unread: Vec::new(), value: "v".repeat(400_000) }
    }

    async fn write_large_keys(&self, count: usize) {
        for key in 0..count {
            write(&self.kv, put(&format!("k{key}"), &self.value)).await;
        }
    }

    async fn leave_unread(&mut self, method: &str, request: impl prost::Message) {
        self.unread.push(start_call(&self.member, method, &request).await);
    }

    /// The disk stays full until the member has made room by itself.
    async fn fill_disk(&mut self) {
        self.file.max_bytes.store(0, Ordering::SeqCst);
        let mut puts = 0;
        while self
            .kv
            .put(put("k0", &self.value))
            .await
            .err()
            .is_none_or(|it| it.code() != Code::ResourceExhausted)
        {
            puts += 1;
            assert!(puts < 1000, "puts are accepted that the disk cannot hold");
        }
        assert_eq!(self.kv.range(get("k0", "")).await.unwrap().into_inner().count, 1);
        let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let revision = self.kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
        self.kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        self.write_large_keys(4).await;
        self.file.max_bytes.store(u64::MAX, Ordering::SeqCst);
        self.write_large_keys(LARGE_KEYS).await;
    }

    fn stop(self) {
        drop((self.kv, self.unread));
        self.member.stop();
    }
}

#[test]
fn small_requests_succeed_while_limits_are_reached() {
    let seed = std::env::var("GRAVEN_LIMITS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("GRAVEN_LIMITS_SEED={seed}");
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
    run(|dir| async move {
        let mut workload = Workload::start(dir.path()).await;
        workload.write_large_keys(LARGE_KEYS).await;
        for step in 0..STEPS {
            let choice = rng.random_range(0..12);
            println!("step {step}: {choice}");
            match choice {
                0..3 => workload.leave_unread("KV/Range", get("k", "l")).await,
                3 => workload.leave_unread("Maintenance/Snapshot", SnapshotRequest {}).await,
                4 => {
                    let create =
                        WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
                    let request_union = Some(RequestUnion::CreateRequest(create));
                    workload.leave_unread("Watch/Watch", WatchRequest { request_union }).await;
                }
                5..9 => workload.write_large_keys(rng.random_range(1..LARGE_KEYS)).await,
                9..11 => workload.fill_disk().await,
                _ => {
                    workload.stop();
                    workload = Workload::start(dir.path()).await;
                }
            }
            let before = workload.kv.range(get("small", "")).await.unwrap().into_inner().kvs;
            assert_eq!(before.first().map_or(0, |kv| kv.version), step as i64);
            write(&workload.kv, put("small", "1")).await;
        }
        workload.stop();
    });
}
