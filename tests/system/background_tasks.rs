//! Flags that control background work. The metrics and the log show whether the assembled server obeys them.

use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use harness::test_support::{MetricsPage, Server, http, wait_until};
use tests::Clients;

fn metrics(server: &Server) -> MetricsPage {
    MetricsPage::get(server.endpoint()).unwrap()
}

/// Polls until all these metrics are above 0.
fn await_metrics(server: &Server, names: &[&str]) {
    for name in names {
        wait_until(name, || metrics(server).value(name).is_some_and(|value| value > 0.0));
    }
}

fn put(key: &str, value: &[u8]) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_vec().into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn flags_enable_stall_warnings_scrubbing_and_slow_request_logs() {
    let flags = [
        "--wal-sync-method=fdatasync",
        "--disk-stall-warning=1us",
        "--scrub-interval=1s",
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    let server = Server::start(&flags).unwrap();
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    clients.kv.put(put("a", b"1")).await.unwrap();
    // This much data triggers a checkpoint at once.
    for key in ["b", "c", "d", "e", "f"] {
        clients.kv.put(put(key, &[7; 1 << 20])).await.unwrap();
    }
    await_metrics(
        &server,
        &[
            r#"graven_wal_sync_method{method="fdatasync"}"#,
            "graven_disk_stalls_total",
            "graven_database_stalls_total",
            "etcd_server_slow_apply_total",
            "graven_scrub_last_completed_seconds",
        ],
    );
    for call in ["defragment", "hashkv"] {
        let path = format!("/v3/maintenance/{call}");
        assert_eq!(http::call(server.endpoint(), "POST", &path, &[], "{}").unwrap().status, 200);
    }
    server.terminate().unwrap();
    let log = server.log();
    assert!(log.contains("slow fdatasync"), "{log}");
    assert!(log.contains("slow write of the database"), "{log}");
    assert!(log.contains("apply request took too long"), "{log}");
    for method in ["Defragment", "HashKV"] {
        let fields = format!(r#""response type":"/etcdserverpb.Maintenance/{method}","request count":-1"#);
        let line = log.lines().find(|line| line.contains("request stats") && line.contains(&fields));
        assert!(line.is_some_and(|line| line.contains(r#""remote":"127.0.0.1:"#)), "{method}: {log}");
    }
    let line = log
        .lines()
        .find(|line| line.contains("request stats") && line.contains("put:<"))
        .expect("a slow put");
    let nanos = |field: &str| {
        let (_, rest) = line.split_once(&format!("\"{field}\":\"")).expect("the part is there");
        let text = rest.split('"').next().unwrap();
        let number = text.trim_end_matches(char::is_alphabetic);
        let unit = [("ns", 1.0), ("µs", 1e3), ("ms", 1e6), ("s", 1e9)];
        let unit = unit.iter().find(|(unit, _)| text == format!("{number}{unit}")).expect("a duration").1;
        (number.parse::<f64>().unwrap() * unit).round()
    };
    assert_eq!(
        ["queue", "sync", "apply", "send"].map(nanos).iter().sum::<f64>(),
        nanos("time spent"),
        "{line}"
    );
    assert!(line.contains(r#"put:<key:\"a\" value_size:1>"#), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn flags_disable_stall_warnings_scrubbing_and_auto_defragmentation() {
    let flags = ["--disk-stall-warning=0", "--scrub-interval=0", "--auto-defragment=false"];
    let server = Server::start(&flags).unwrap();
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    clients.kv.put(put("a", b"1")).await.unwrap();
    let page = metrics(&server);
    for name in [
        "graven_disk_stalls_total",
        "graven_database_stalls_total",
        "graven_scrub_bytes_total",
        "graven_auto_defragments_total",
    ] {
        assert_eq!(page.value(name), Some(0.0), "{name}");
    }
    // The fastest sync method depends on the machine.
    assert_eq!(
        page.samples().filter(|(name, _)| name.starts_with("graven_wal_sync_method{")).count(),
        1,
        "{page:?}"
    );
    server.terminate().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn flags_choose_what_the_log_compresses() {
    for (flag, is_compressed) in [
        ("--compression=true", true),
        ("--compression=false", false),
        ("--uncompressed-prefixes=/a/, /b/", false),
    ] {
        let server = Server::start(&[flag]).unwrap();
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        clients.kv.put(put("/b/key", &[7; 100_000])).await.unwrap();
        let page = metrics(&server);
        assert!(page.value("graven_wal_uncompressed_bytes_total").unwrap() > 100_000.0, "{flag}");
        assert_eq!(
            page.value("graven_wal_compressed_bytes_total").unwrap() < 10_000.0,
            is_compressed,
            "{flag}"
        );
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "long: run by .ci/run long"]
    async fn a_fragmented_database_is_defragmented_automatically() {
        let server = Server::start(&["--checkpoint-bytes=1048576"]).unwrap();
        let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
        for number in 0..60 {
            // Checkpoints this small fall behind, and the put then waits.
            let value = harness::test_support::incompressible(1 << 20);
            let mut request = tonic::Request::new(put(&format!("k{number:02}"), &value));
            request.set_timeout(harness::test_support::TIMEOUT);
            kv.put(request).await.unwrap();
        }
        let all_but_one = DeleteRangeRequest { key: "k".into(), range_end: "k59".into(), prev_kv: false };
        let revision = kv.delete_range(all_but_one).await.unwrap().into_inner().header.unwrap().revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
        await_metrics(&server, &["graven_auto_defragments_total"]);
        server.terminate().unwrap();
    }
}
