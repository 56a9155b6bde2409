//! Defragmentation, scrubbing and a full disk on a serving member.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::*;
use harness::fake_disk::{FailingFile, Hooked, Operation};
use harness::test_support::{until, wait_until};
use state::maintenance::CheckpointPolicy;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tonic::Code;
use tonic::transport::Channel;

use super::member::{Running, Setup, error_of, get, metric, put, run};

const VALUE_BYTES: usize = 16 << 10;

fn value(seed: usize) -> String {
    format!("{seed:08}").repeat(VALUE_BYTES / 8)
}

/// Frequent checkpoints, triggered only by dirty bytes.
fn eager() -> CheckpointPolicy {
    CheckpointPolicy {
        dirty_bytes: 1 << 20,
        entries: u64::MAX,
        spacing: Duration::ZERO,
        interval: Duration::MAX,
    }
}

/// Writes 48 MiB, then deletes and compacts most of it.
async fn leave_holes(kv: &mut KvClient<Channel>, dir: &Path) {
    for at in 0..3000 {
        // Checkpoints fall behind on a busy machine, and the put then waits.
        let mut request = tonic::Request::new(put(&format!("k{at:05}"), &value(at)));
        request.set_timeout(harness::test_support::TIMEOUT);
        kv.put(request).await.unwrap();
    }
    wait_until("checkpoints have stored the values", || file_bytes(dir) > 40 << 20);
    for kept in (0..3000).step_by(8) {
        let [key, range_end] = [kept + 1, kept + 8].map(|at| format!("k{at:05}").into());
        kv.delete_range(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() })
            .await
            .unwrap();
    }
    let revision = kv.range(get("k", "")).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
}

/// Checks that exactly every eighth key remains, with its value.
async fn check_kept(kv: &mut KvClient<Channel>) {
    let all = RangeRequest { count_only: true, ..get("k", "l") };
    assert_eq!(kv.range(all).await.unwrap().into_inner().count, 375);
    for at in (0..3000).step_by(8) {
        let request = RangeRequest { key: format!("k{at:05}").into(), ..RangeRequest::default() };
        let found = kv.range(request).await.unwrap().into_inner().kvs;
        assert_eq!(found[0].value, value(at));
    }
}

/// Returns the number of successful puts, and the error of the next one.
async fn put_until_rejected(kv: &mut KvClient<Channel>) -> (usize, (Code, String)) {
    for written in 0..10_000 {
        if let Err(status) = kv.put(put(&format!("k{written:05}"), &value(written))).await {
            return (written, status_parts(status));
        }
    }
    panic!("no write was rejected");
}

fn file_bytes(dir: &Path) -> u64 {
    std::fs::metadata(dir.join("db")).unwrap().len()
}

/// Waits until a metric exceeds `value`.
async fn exceeds(member: &Running, name: &str, value: f64) {
    until(name, async || Ok(metric(member, name) > value)).await.unwrap();
}

/// Waits for the end of a scrub pass.
async fn scrubbed(member: &Running) {
    let name = "graven_scrub_last_completed_seconds";
    exceeds(member, name, metric(member, name)).await;
}

/// A fail-stop that reports the reason instead of exiting.
fn recording_fail_stop() -> (crate::apply::FailStop, UnboundedReceiver<String>) {
    let (sender, reasons) = unbounded_channel();
    (Arc::new(move |error| sender.send(error.to_string()).unwrap_or_default()), reasons)
}

#[test]
fn scrubbing_verifies_an_intact_store() {
    run(|dir| async move {
        let setup = Setup { scrub_interval: Some(Duration::from_secs(1)), ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        for at in 0..100 {
            kv.put(put(&format!("k{at}"), &value(at))).await.unwrap();
        }
        // The pass in progress at the last put, and the next one.
        let before = metric(&member, "graven_scrub_bytes_total");
        scrubbed(&member).await;
        scrubbed(&member).await;
        assert!(metric(&member, "graven_scrub_bytes_total") - before > 100.0 * VALUE_BYTES as f64);
        assert!(metric(&member, "graven_scrub_last_completed_seconds") > 1e9);
        assert_eq!(metric(&member, "graven_scrub_damage_total"), 0.0);
        member.stop();
    });
}

#[test]
fn scrubbing_finds_a_corrupt_page() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        for at in 0..200 {
            kv.put(put(&format!("k{at}"), &value(at))).await.unwrap();
        }
        member.stop();
        // Corrupt the middle of a value, so that opening the database does not notice.
        let db = std::fs::File::options().read(true).write(true).open(dir.path().join("db")).unwrap();
        let bytes = std::fs::read(dir.path().join("db")).unwrap();
        let at = bytes.windows(8).position(|window| window == b"00000077").unwrap() as u64 + 4096;
        db.write_all_at(b"X", at).unwrap();

        let (fail_stop, mut reasons) = recording_fail_stop();
        let setup = Setup { scrub_interval: Some(Duration::from_secs(1)), fail_stop, ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let reason = reasons.recv().await.unwrap();
        assert!(reason.contains("page") && reason.contains("corrupt"), "{reason}");
        assert_eq!(metric(&member, "graven_scrub_damage_total"), 1.0);
        assert_eq!(metric(&member, "graven_scrub_last_completed_seconds"), 0.0);
        member.stop();
    });
}

/// Never checkpoints by itself.
fn idle() -> CheckpointPolicy {
    CheckpointPolicy {
        dirty_bytes: usize::MAX,
        entries: u64::MAX,
        spacing: Duration::from_secs(3600),
        interval: Duration::MAX,
    }
}

/// The log segment and offset of a put's value.
fn logged(dir: &Path, seed: usize) -> (PathBuf, u64) {
    let wanted = format!("{seed:08}").repeat(4);
    let mut paths: Vec<_> =
        std::fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path()).collect();
    // Oldest first, because the later value of ten times the seed also contains this text.
    paths.sort();
    paths
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .find_map(|path| {
            let bytes = std::fs::read(&path).unwrap();
            let at = bytes.windows(wanted.len()).position(|window| window == wanted.as_bytes())?;
            Some((path, at as u64))
        })
        .unwrap()
}

/// Puts continue during and after the detection, and no acknowledged put is lost.
fn recovers_from_log_corruption(puts: usize, corrupt: usize, tail: bool) {
    run(|dir| async move {
        let interval = Duration::from_secs(1);
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let setup = Setup {
            checkpoints: idle(),
            scrub_interval: Some(interval),
            file: Some(file.clone()),
            ..Setup::default()
        };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        for at in 0..puts {
            kv.put(put(&format!("k{at}"), &value(at))).await.unwrap();
        }
        // The put is acknowledged, and is in the log and in memory, but not in the database.
        let (path, at) = logged(dir.path(), corrupt);
        assert_eq!(path == logged(dir.path(), puts - 1).0, tail);
        // The checkpoint that ends the rejections waits until the writer has seen one.
        let (release, wait) = std::sync::mpsc::channel();
        *file.sync_gate.lock().unwrap() = Some(wait);
        std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"X", at + 100).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, mut other) = (stop.clone(), kv.clone());
        let writer = tokio::spawn(async move {
            let (mut acknowledged, mut rejected) = (0, 0);
            while !stopped.load(Ordering::Relaxed) || acknowledged == 0 {
                match other.put(put(&format!("w{acknowledged:06}"), "1")).await {
                    Ok(_) => acknowledged += 1,
                    Err(status) => {
                        let corrupt = "etcdserver: the log is damaged, it is being replaced";
                        assert_eq!(status_parts(status), (Code::Unavailable, corrupt.to_string()));
                        rejected += 1;
                        _ = release.send(());
                        let read = other.range(get("k1", "")).await.unwrap().into_inner();
                        assert_eq!(read.kvs[0].value, value(1), "reads go on");
                    }
                }
            }
            (acknowledged, rejected)
        });
        exceeds(&member, "graven_log_renewals_total", 0.0).await;
        // Writes are accepted again, and the next pass finds no corruption.
        kv.put(put("after", "1")).await.unwrap();
        scrubbed(&member).await;
        stop.store(true, Ordering::Relaxed);
        let (acknowledged, rejected) = writer.await.unwrap();
        assert!(acknowledged > 0 && rejected > 0);
        assert_eq!(metric(&member, "graven_scrub_damage_total"), 1.0);
        assert_eq!(metric(&member, "graven_log_renewals_total"), 1.0);
        member.stop();

        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        let count = |from, to| RangeRequest { count_only: true, ..get(from, to) };
        assert_eq!(kv.range(count("k", "l")).await.unwrap().into_inner().count, puts as i64);
        assert_eq!(kv.range(count("w", "x")).await.unwrap().into_inner().count, acknowledged);
        assert_eq!(kv.range(count("after", "")).await.unwrap().into_inner().count, 1);
        member.stop();
    });
}

fn status_parts(status: tonic::Status) -> (Code, String) {
    error_of::<()>(Err(status))
}

#[test]
fn corruption_in_the_active_segment_loses_nothing() {
    recovers_from_log_corruption(200, 77, true);
}

#[test]
fn reports_a_long_lived_view() {
    run(|dir| async move {
        let long_view = Duration::from_millis(20);
        let member = Running::start_with(dir.path(), Setup { long_view, ..Setup::default() });
        let mut kv = KvClient::new(member.channel().await);
        kv.put(put("k", "1")).await.unwrap();
        let view = member.reader.view();
        // After this put the view is no longer the newest.
        kv.put(put("k", "2")).await.unwrap();
        exceeds(&member, "graven_long_views_total", 0.0).await;
        drop(view);
        member.stop();
    });
}

/// An unreadable page is treated like a corrupt one.
#[test]
fn a_page_that_cannot_be_read_stops_the_member() {
    run(|dir| async move {
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let (fail_stop, mut reasons) = recording_fail_stop();
        let setup = Setup {
            file: Some(file.clone()),
            scrub_interval: Some(Duration::from_secs(1)),
            fail_stop,
            ..Setup::default()
        };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        for at in 0..200 {
            kv.put(put(&format!("k{at}"), &value(at))).await.unwrap();
        }
        file.readable_bytes.store(1 << 20, Ordering::SeqCst);
        let reason = reasons.recv().await.unwrap();
        assert!(reason.contains("page") && reason.contains("os error 5"), "{reason}");
        assert_eq!(metric(&member, "graven_scrub_damage_total"), 1.0);
        member.stop();
    });
}

#[test]
fn a_member_recovers_from_a_full_database_disk() {
    run(|dir| async move {
        let limited = Arc::new(FailingFile::open(&dir.path().join("db")));
        limited.max_bytes.store(8 << 20, Ordering::SeqCst);
        let setup = Setup { checkpoints: eager(), file: Some(limited.clone()), ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let mut kv = KvClient::new(member.channel().await);
        let (written, rejected) = put_until_rejected(&mut kv).await;
        let no_space = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_string());
        assert_eq!(rejected, no_space);
        assert!(written * VALUE_BYTES > 4 << 20, "{written}");
        wait_until("the alert's metric rises", || metric(&member, "graven_checkpoint_no_space_total") > 0.0);
        assert!(limited.rejected_growths.load(Ordering::SeqCst) > 0);
        // Reads and deletes still succeed.
        let all = RangeRequest { count_only: true, ..get("k", "l") };
        assert_eq!(kv.range(all).await.unwrap().into_inner().count, written as i64);
        let delete = DeleteRangeRequest { key: "k00000".into(), ..DeleteRangeRequest::default() };
        assert_eq!(kv.delete_range(delete).await.unwrap().into_inner().deleted, 1);
        // Space becomes available.
        limited.max_bytes.store(u64::MAX, Ordering::SeqCst);
        while let Err(status) = kv.put(put("z", &value(0))).await {
            assert_eq!(status_parts(status), no_space);
        }
        member.stop();
        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        let kept = kv.range(RangeRequest { count_only: true, ..get("k", "l") }).await.unwrap().into_inner();
        assert_eq!(kept.count, written as i64 - 1);
        member.stop();
    });
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_file_is_defragmented_while_the_member_serves() {
        run(|dir| async move {
            let member = Running::start_with(dir.path(), Setup { checkpoints: eager(), ..Setup::default() });
            let channel = member.channel().await;
            let mut kv = KvClient::new(channel.clone());
            leave_holes(&mut kv, dir.path()).await;
            let before = file_bytes(dir.path());
            assert!(before > 40 << 20, "{before}");

            let stop = Arc::new(AtomicBool::new(false));
            let (stopped, mut other) = (stop.clone(), kv.clone());
            let writer = tokio::spawn(async move {
                let (mut longest, mut puts) = (Duration::ZERO, 0);
                while !stopped.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    other.put(put("w", &puts.to_string())).await.unwrap();
                    longest = longest.max(started.elapsed());
                    puts += 1;
                }
                (longest, puts)
            });
            let calls = (0..2).map(|_| {
                let mut maintenance = MaintenanceClient::new(channel.clone());
                tokio::spawn(async move {
                    maintenance.defragment(DefragmentRequest {}).await.unwrap().into_inner()
                })
            });
            for call in calls.collect::<Vec<_>>() {
                assert_eq!(call.await.unwrap(), DefragmentResponse { header: None });
            }
            stop.store(true, Ordering::Relaxed);
            let (longest, puts) = writer.await.unwrap();
            let after = file_bytes(dir.path());
            assert!(after < before / 3, "{before} -> {after}");
            assert!(puts > 0);
            println!("{puts} puts meanwhile, the longest took {longest:?}; {before} -> {after} bytes");
            assert_eq!(
                metric(&member, "etcd_disk_backend_defrag_duration_seconds_count"),
                1.0,
                "the second joined"
            );
            assert_eq!(metric(&member, "etcd_disk_defrag_inflight"), 0.0);
            // The reported size includes the writer's last puts, which the file has only after the next
            // checkpoint.
            let mut maintenance = MaintenanceClient::new(channel);
            let status = loop {
                let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
                if metric(&member, "graven_db_file_bytes") as u64 == file_bytes(dir.path()) {
                    break status;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
            assert!(status.db_size_in_use <= status.db_size);
            check_kept(&mut kv).await;
            member.stop();

            let member = Running::start(dir.path());
            let mut kv = KvClient::new(member.channel().await);
            check_kept(&mut kv).await;
            let last = kv.range(get("w", "")).await.unwrap().into_inner();
            assert_eq!(last.kvs[0].value, (puts - 1).to_string());
            member.stop();
        });
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn stopping_completes_pending_defragment_calls() {
        run(|dir| async move {
            let member = Running::start_with(dir.path(), Setup { checkpoints: eager(), ..Setup::default() });
            let channel = member.channel().await;
            leave_holes(&mut KvClient::new(channel.clone()), dir.path()).await;
            let mut maintenance = MaintenanceClient::new(channel);
            let call = tokio::spawn(async move { maintenance.defragment(DefragmentRequest {}).await });
            while metric(&member, "etcd_disk_defrag_inflight") == 0.0
                && metric(&member, "etcd_disk_backend_defrag_duration_seconds_count") == 0.0
            {
                tokio::task::yield_now().await;
            }
            tokio::task::spawn_blocking(move || member.stop()).await.unwrap();
            match call.await.unwrap() {
                // The defragmentation finished first.
                Ok(_) => {}
                Err(status) => assert_eq!(status.code(), Code::Unavailable),
            }
            let member = Running::start(dir.path());
            check_kept(&mut KvClient::new(member.channel().await)).await;
            member.stop();
        });
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn corruption_in_a_closed_segment_loses_nothing() {
        recovers_from_log_corruption(800, 77, false);
    }

    /// The log cannot allocate a segment: requests that need space get etcd's error, and the others succeed.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_full_wal_disk_still_accepts_deletes() {
        run(|dir| async move {
            let full = Arc::new(AtomicBool::new(false));
            let is_full = full.clone();
            let io = Hooked::new(move |operation| match operation {
                Operation::Grow if is_full.load(Ordering::SeqCst) => Err(rustix::io::Errno::NOSPC.into()),
                _ => Ok(()),
            });
            // No checkpoints, because they would release segments and so free space.
            let setup = Setup { checkpoints: idle(), io: Arc::new(io), ..Setup::default() };
            let member = Running::start_with(dir.path(), setup);
            let mut kv = KvClient::new(member.channel().await);
            kv.put(put("first", "1")).await.unwrap();
            full.store(true, Ordering::SeqCst);
            let (written, rejected) = put_until_rejected(&mut kv).await;
            let no_space = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_string());
            assert_eq!(rejected, no_space);
            let may_put = TxnRequest {
                success: vec![RequestOp {
                    request: Some(request_op::Request::RequestPut(put("t", &value(1)))),
                }],
                ..TxnRequest::default()
            };
            assert_eq!(error_of(kv.txn(may_put).await), no_space);
            let probe = |path| harness::test_support::http::get(member.address, path).unwrap().status;
            while probe("/health") != 503 {
                tokio::task::yield_now().await;
            }
            assert_eq!(["/health?exclude=NOSPACE", "/readyz"].map(probe), [200, 200]);
            let all = RangeRequest { count_only: true, ..get("k", "l") };
            assert_eq!(kv.range(all).await.unwrap().into_inner().count, written as i64);
            let delete = DeleteRangeRequest { key: "k00000".into(), ..DeleteRangeRequest::default() };
            let deleted = kv.delete_range(delete).await.unwrap().into_inner();
            assert_eq!(deleted.deleted, 1);
            let revision = deleted.header.unwrap().revision;
            kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
            // Space becomes available, and the member notices by itself.
            full.store(false, Ordering::SeqCst);
            while let Err(status) = kv.put(put("last", "1")).await {
                assert_eq!(status_parts(status), no_space);
            }
            member.stop();
            let member = Running::start(dir.path());
            let mut kv = KvClient::new(member.channel().await);
            let kept =
                kv.range(RangeRequest { count_only: true, ..get("k", "l") }).await.unwrap().into_inner();
            assert_eq!(kept.count, written as i64 - 1);
            member.stop();
        });
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn auto_defragment_shrinks_the_file() {
        run(|dir| async move {
            let setup = Setup { checkpoints: eager(), auto_defragment: true, ..Setup::default() };
            let member = Running::start_with(dir.path(), setup);
            let mut kv = KvClient::new(member.channel().await);
            leave_holes(&mut kv, dir.path()).await;
            // On a busy machine a first run may begin before the compaction has ended.
            wait_until("the file is small", || file_bytes(dir.path()) < 16 << 20);
            exceeds(&member, "graven_auto_defragments_total", 0.0).await;
            assert_eq!(
                metric(&member, "etcd_disk_backend_defrag_duration_seconds_count"),
                0.0,
                "no defragmentation was requested"
            );
            check_kept(&mut kv).await;
            member.stop();
        });
    }
}
