//! What monitoring sees of a member: probes, metrics, and calls that wait for maintenance.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::*;
use harness::fake_disk::{FailingFile, Hooked, Operation};
use harness::test_support::wait_until;
use server_base::admin_api::gravenpb::doctor_client::DoctorClient;
use server_base::admin_api::gravenpb::{DiagnoseRequest, MemberFacts};

use super::http_get;
use super::member::{Running, Setup, get, metric, put, run};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A durable write hangs for minutes.
#[test]
fn probes_report_a_hung_wal_disk() {
    run(|dir| async move {
        let held: Arc<Mutex<Option<Receiver<()>>>> = Arc::default();
        let (hold, minutes) = (Arc::clone(&held), Arc::new(AtomicU64::new(0)));
        let io = Arc::new(Hooked::new(move |operation| {
            if operation != Operation::WriteDurable {
                return Ok(());
            }
            let held = hold.lock().unwrap().take();
            held.map_or(Ok(()), |release| release.recv_timeout(TIMEOUT).map_err(std::io::Error::other))
        }));
        let passed = Arc::clone(&minutes);
        let clock =
            Arc::new(move || Instant::now() + Duration::from_secs(60 * passed.load(Ordering::SeqCst)));
        let member = Running::start_with(dir.path(), Setup { io, clock, ..Setup::default() });
        let mut kv = KvClient::new(member.channel().await);
        kv.put(put("a", "1")).await.unwrap();
        assert_eq!(http_get(member.address, "/readyz").0, 200);
        wait_until("no write is in flight", || metric(&member, "graven_disk_stall_seconds") == 0.0);

        let (release, wait) = channel();
        *held.lock().unwrap() = Some(wait);
        let writing = tokio::spawn(async move { kv.put(put("a", "2")).await });
        while held.lock().unwrap().is_some() {
            tokio::task::yield_now().await;
        }
        for minute in 1..=2 {
            minutes.store(minute, Ordering::SeqCst);
            // The number of seconds includes real time, so it is not compared.
            let reason = "the disk does not answer: a durable write of the log has hung for ";
            let (status, body) = http_get(member.address, "/health");
            assert!(
                status == 503 && body.starts_with(&format!("{{\"health\":\"false\",\"reason\":\"{reason}"))
            );
            let (status, body) = http_get(member.address, "/readyz");
            assert!(
                status == 503 && body.contains(&format!("[-]linearizable_read failed: {reason}")),
                "{body}"
            );
            let waits = metric(&member, "graven_disk_stall_seconds");
            assert!((60.0..120.0).contains(&(waits / minute as f64)), "{waits}");
        }
        // Reads still work, and a restart would not help.
        for path in ["/livez", "/health?serializable=true", "/readyz/serializable_read"] {
            assert_eq!(http_get(member.address, path).0, 200, "{path}");
        }
        release.send(()).unwrap();
        writing.await.unwrap().unwrap();
        // The clock is ahead, so any other write counts as hung while it is in flight.
        wait_until("the member is healthy", || http_get(member.address, "/health").0 == 200);
        wait_until("no write is in flight", || metric(&member, "graven_disk_stall_seconds") == 0.0);
        member.stop();
    });
}

/// Only the database's disk hangs: clients are not affected yet, but the metrics show it.
#[test]
fn metrics_report_a_hung_database_disk() {
    run(|dir| async move {
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let minutes = Arc::new(AtomicU64::new(0));
        let passed = Arc::clone(&minutes);
        let clock =
            Arc::new(move || Instant::now() + Duration::from_secs(60 * passed.load(Ordering::SeqCst)));
        let setup = Setup { file: Some(file.clone()), clock, ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        let (release, wait) = channel();
        *file.sync_gate.lock().unwrap() = Some(wait);
        while file.sync_gate.lock().unwrap().is_some() {
            kv.put(put("a", "1")).await.unwrap();
        }
        for minute in 1..=2 {
            minutes.store(minute, Ordering::SeqCst);
            let waits = metric(&member, "graven_database_stall_seconds");
            assert!((60.0..120.0).contains(&(waits / minute as f64)), "{waits}");
        }
        kv.put(put("a", "2")).await.unwrap();
        assert_eq!(http_get(member.address, "/readyz").0, 200);
        assert_eq!(metric(&member, "graven_disk_stall_seconds"), 0.0);
        release.send(()).unwrap();
        while metric(&member, "graven_database_stall_seconds") > 0.0 {
            tokio::task::yield_now().await;
        }
        member.stop();
    });
}

/// Quota alerts use the size, and the next checkpoint may be far away.
#[test]
fn the_size_of_the_database_follows_the_data() {
    run(|dir| async move {
        let never = std::time::Duration::from_secs(3600);
        let checkpoints =
            state::maintenance::CheckpointPolicy { spacing: never, interval: never, ..Default::default() };
        let member = Running::start_with(dir.path(), Setup { checkpoints, ..Setup::default() });
        let channel = member.channel().await;
        let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
        let value = "v".repeat(1000);
        for key in 0..200 {
            kv.put(put(&format!("k{key}"), &value)).await.unwrap();
        }
        let on_disk = std::fs::metadata(dir.path().join("db")).unwrap().len();
        assert!(on_disk < 100_000, "a checkpoint came between: {on_disk}");
        // The driver updates the size when it is idle, which may be between the status and the metrics.
        let started = Instant::now();
        let (status, exported) = loop {
            let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
            let exported = ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"]
                .map(|name| metric(&member, name) as i64);
            let is_settled =
                status.db_size_in_use >= 200_000 && exported == [status.db_size, status.db_size_in_use];
            if is_settled || started.elapsed() > TIMEOUT {
                break (status, exported);
            }
            tokio::task::yield_now().await;
        };
        assert!((200_000..400_000).contains(&status.db_size_in_use), "{status:?}");
        assert!((status.db_size_in_use..1_000_000).contains(&status.db_size), "{status:?}");
        assert_eq!(exported, [status.db_size, status.db_size_in_use]);
        member.stop();
    });
}

/// `gravenctl doctor` reads the metrics if it cannot call `Diagnose`, so both must give the same figures.
#[test]
fn the_facts_of_a_member_agree_with_its_metrics() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        for key in ["a", "a", "b"] {
            kv.put(put(key, "1")).await.unwrap();
        }
        kv.compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
        member.metrics.scrub_damage_total.inc();
        member.metrics.log_renewals_total.inc_by(2);
        member.metrics.last_repair_seconds.set(7);
        let mut doctor = DoctorClient::new(member.channel().await);
        // Without the figures that change on an idle member, and those that the metrics lack.
        let comparable = |facts| MemberFacts {
            cluster_id: 0,
            term: 0,
            time_ms: 0,
            uptime_ms: 0,
            stall_ms: 0,
            open_files: 0,
            loads: Vec::new(),
            ..facts
        };
        let scrape = || comparable(features::diagnosis::Scrape::parse(&member.metrics.render()).facts(0));
        loop {
            let before = scrape();
            let mut response = doctor.diagnose(DiagnoseRequest {}).await.unwrap().into_inner();
            // Otherwise a checkpoint or a background proposal has changed the figures meanwhile.
            if scrape() == before {
                let facts = response.members[0].facts.take().unwrap();
                assert!(facts.open_files > 0 && facts.compacted_at_ms > 0, "{facts:?}");
                assert_eq!((facts.revision, facts.keys, facts.corruptions), (4, 2, 3));
                assert_eq!(comparable(facts), before);
                break;
            }
        }
        member.stop();
    });
}

/// The request timeout does not apply to a physical compaction.
#[test]
fn a_physical_compaction_outlasts_the_request_timeout() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        for value in ["1", "2", "3"] {
            kv.put(put("a", value)).await.unwrap();
        }
        member.stop();

        let request_timeout = Duration::from_nanos(1);
        let member = Running::start_with(dir.path(), Setup { request_timeout, ..Setup::default() });
        let mut kv = KvClient::new(member.channel().await);
        let stored = || member.reader.view().revision() == 4;
        while !stored() {
            tokio::task::yield_now().await;
        }
        let compacted = kv.compact(CompactionRequest { revision: 4, physical: true }).await.unwrap();
        assert_eq!(compacted.into_inner().header.unwrap().revision, 4);
        assert_eq!(metric(&member, "etcd_debugging_mvcc_db_compaction_keys_total"), 2.0);
        let left = RangeRequest { serializable: true, ..get("a", "") };
        assert_eq!(kv.range(left).await.unwrap().into_inner().kvs[0].value, "3");
        member.stop();
    });
}

/// The `_count` series of a family that are not zero.
fn counted(member: &Running, family: &str) -> Vec<String> {
    let (text, prefix) = (member.metrics.render(), format!("{family}_count"));
    let counts = text.lines().filter_map(|line| line.strip_prefix(&prefix));
    let mut counts: Vec<_> = counts.filter(|line| !line.ends_with(" 0")).map(str::to_owned).collect();
    counts.sort_unstable();
    counts
}

/// The expected series are those of etcd 3.7.1 after the same requests.
#[test]
fn requests_are_timed_as_etcd_does() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let channel = member.channel().await;
        let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
        kv.put(put("a", "b")).await.unwrap();
        kv.put(PutRequest { lease: 0x77, ..put("a", "b") }).await.unwrap_err();
        kv.range(get("a", "")).await.unwrap();
        kv.range(RangeRequest { revision: 99, ..get("a", "") }).await.unwrap_err();
        let read = RequestOp { request: Some(request_op::Request::RequestRange(get("a", ""))) };
        kv.txn(TxnRequest { success: vec![read], ..TxnRequest::default() }).await.unwrap();
        maintenance.hash_kv(HashKvRequest::default()).await.unwrap();
        maintenance.hash_kv(HashKvRequest { revision: 99 }).await.unwrap_err();
        maintenance.hash(HashRequest::default()).await.unwrap();
        kv.compact(CompactionRequest { revision: 2, physical: false }).await.unwrap();
        kv.compact(CompactionRequest { revision: 2, physical: false }).await.unwrap_err();
        maintenance.alarm(AlarmRequest::default()).await.unwrap();
        assert_eq!(http_get(member.address, "/health").0, 200);
        assert_eq!(
            counted(&member, "etcd_server_apply_duration_seconds"),
            [
                "{op=\"Alarm\",success=\"true\",version=\"v3\"} 1",
                "{op=\"ClusterMemberAttrSet\",success=\"true\",version=\"v3\"} 1",
                "{op=\"ClusterVersionSet\",success=\"true\",version=\"v3\"} 1",
                "{op=\"Compaction\",success=\"true\",version=\"v3\"} 2",
                "{op=\"Put\",success=\"false\",version=\"v3\"} 1",
                "{op=\"Put\",success=\"true\",version=\"v3\"} 1",
            ]
        );
        assert_eq!(
            counted(&member, "etcd_server_range_duration_seconds"),
            ["{success=\"false\"} 1", "{success=\"true\"} 2"]
        );
        assert_eq!(
            counted(&member, "etcd_server_request_duration_seconds"),
            [
                "{success=\"false\",type=\"Range\"} 1",
                "{success=\"true\",type=\"Alarm\"} 1",
                "{success=\"true\",type=\"ClusterMemberAttrSet\"} 1",
                "{success=\"true\",type=\"ClusterVersionSet\"} 1",
                "{success=\"true\",type=\"Compaction\"} 2",
                "{success=\"true\",type=\"Put\"} 2",
                "{success=\"true\",type=\"Range\"} 2",
                "{success=\"true\",type=\"ReadonlyTxn\"} 1",
            ]
        );
        assert_eq!(counted(&member, "etcd_mvcc_hash_duration_seconds"), [" 1"]);
        assert_eq!(counted(&member, "etcd_mvcc_hash_rev_duration_seconds"), [" 1"]);
        member.stop();
    });
}
