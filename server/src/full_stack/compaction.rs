//! Auto-compaction with a fake clock.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::config::AutoCompaction;
use api::etcdserverpb::kv_client::KvClient;

use super::member::{Running, Setup, put, run};

#[test]
fn compacts_old_revisions_every_five_minutes() {
    run(|dir| async move {
        let time = Arc::new(Mutex::new(Instant::now()));
        let clock = Arc::clone(&time);
        let setup = Setup {
            clock: Arc::new(move || *clock.lock().unwrap()),
            auto_compaction: AutoCompaction::Revisions(3),
            ..Setup::default()
        };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        for (puts, expected) in [(10, 8), (20, 28)] {
            for _ in 0..puts {
                kv.put(put("k", "v")).await.unwrap();
            }
            while member.reader.view().compact_revision() != expected {
                *time.lock().unwrap() += Duration::from_secs(300);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        member.stop();
    });
}
