//! The state besides keys that a restore brings back; outages, retention and invalid input.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest,
};
use harness::test_support;
use harness::test_support::{
    Process, Server, member_command, memory_dir, wait_until, with_memory_limit, wrapped,
};
use tests::{Clients, VisibleState, dir_contents, enable_auth, visible_state};

use super::{BackupStore, KEY, metric, succeeds, wait_for_metric};

async fn put(endpoint: &str, bytes: usize, lease: i64) {
    let (key, value) = (format!("key{lease}").into(), vec![b'v'; bytes].into());
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    Clients::connect(endpoint).await.unwrap().kv.put(request).await.unwrap();
}

async fn everything(server: &Server) -> VisibleState {
    VisibleState { members: [].into(), ..visible_state(&server.endpoint()).await.unwrap() }
}

#[track_caller]
fn fails_with(command: &mut Command, words: &str) {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(words), "{command:?}: {stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_users_alarms_and_compactions_are_restored() {
    let store = BackupStore::new();
    let server = store.member(&["--log-level=debug", "--bcrypt-cost=4"]);
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    for id in 1..=3 {
        clients.lease.lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await.unwrap();
        put(&server.endpoint(), 10, id).await;
    }
    let early = everything(&server).await;
    clients.lease.lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    put(&server.endpoint(), 20, 1).await;
    clients.kv.compact(CompactionRequest { revision: 5, physical: true }).await.unwrap();
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 42,
        alarm: AlarmType::Nospace.into(),
    };
    clients.maintenance.alarm(alarm).await.unwrap();
    enable_auth(&server.endpoint()).await.unwrap();
    let late = everything(&server).await;
    assert_eq!(late.alarms.len(), 1);
    wait_until("an empty buffer", || metric(&server, "buffered_bytes") == 0.0);
    assert_eq!(everything(&store.restored(&["--to-revision=4"])).await, early);
    assert_eq!(everything(&store.restored(&[])).await, late);
    let bumped = store.restored(&["--to-revision=4", "--bump-revision=96", "--mark-compacted"]);
    let mut kv = Clients::connect(&bumped.endpoint()).await.unwrap().kv;
    let all =
        |revision| RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    assert!(kv.range(all(99)).await.is_err());
    let newest = kv.range(all(0)).await.unwrap().into_inner();
    assert!(newest.header.unwrap().revision > 1_000_000_000);
    assert_eq!(newest.kvs, early.history[&4].0);
    for secret in std::env::var("BACKUP_TEST_SECRET").into_iter().chain([KEY.to_owned()]) {
        assert!(!server.log().contains(&secret));
    }
}

#[tokio::test]
async fn a_long_outage_is_reported_as_a_gap() {
    let store = BackupStore::new();
    let server = store.member(&["--backup-buffer-bytes=65536", "--backup-max-lag=2s"]);
    store.disconnect();
    wait_for_metric(&server, "failures_total", 1);
    for _ in 0..10 {
        put(&server.endpoint(), 20_000, 0).await;
    }
    assert_eq!(["healthy", "revision"].map(|name| metric(&server, name)), [0.0, 1.0]);
    assert!(metric(&server, "buffered_bytes") <= 65536.0);
    store.connect();
    for (name, min) in [("revision", 11), ("gaps_total", 1), ("healthy", 1)] {
        wait_for_metric(&server, name, min);
    }
    wait_until("a warning", || server.log().contains("the backup has a gap"));
    assert_eq!(store.ranges(), [(1, 1, false), (1, 11, true), (11, 11, false)]);
    fails_with(store.restore().arg("--to-revision=5"), "there is a gap after revision 1");
    assert_eq!(everything(&store.restored(&[])).await, everything(&server).await);
}

#[tokio::test]
async fn old_moments_expire() {
    let store = BackupStore::new();
    let server = store.member(&["--backup-retention=1s"]);
    put(&server.endpoint(), 10, 0).await;
    wait_until("revision 1 to expire", || store.ranges() == [(2, 2, false)]);
    wait_until("a log line", || server.log().contains("deleted expired objects of the backup"));
    let before = everything(&server).await;
    server.kill().unwrap();
    assert_eq!(everything(&store.restored(&[])).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_store_blocks_neither_startup_nor_writes_nor_shutdown() {
    let (silent, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), memory_dir());
    let endpoint = format!("AWS_ENDPOINT=http://{}", silent.local_addr().unwrap());
    let wrapper =
        test_support::env_wrapper([&*endpoint, "AWS_ACCESS_KEY_ID=dummy", "AWS_SECRET_ACCESS_KEY=dummy"]);
    let mut member =
        Process::start(wrapped(&wrapper, member_command(dir.path()).arg("--backup-url=s3://bucket")));
    put(&member.address().to_string(), 10, 0).await;
    assert_eq!(member.terminate().unwrap().signal(), Some(15));
}

#[test]
fn a_member_without_system_cas_starts_and_signs_with_its_profiles_key() {
    let (store, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), memory_dir());
    let (url, home) = (format!("http://{}", store.local_addr().unwrap()), dir.path().display());
    let profile = "[backup]\naws_access_key_id = from-profile\naws_secret_access_key = dummy\n";
    std::fs::write(dir.path().join("credentials"), profile).unwrap();
    let variables = [
        format!("AWS_ENDPOINT={url}"),
        // If the profile were ignored, the library would ask this address for keys.
        format!("AWS_METADATA_ENDPOINT={url}"),
        "AWS_PROFILE=backup".to_owned(),
        format!("AWS_SHARED_CREDENTIALS_FILE={home}/credentials"),
        format!("HOME={home}"),
        format!("SSL_CERT_FILE={home}/none"),
        format!("SSL_CERT_DIR={home}/none"),
    ];
    let wrapper = test_support::env_wrapper(variables);
    let command = wrapped(&wrapper, member_command(&dir.path().join("data")).arg("--backup-url=s3://bucket"));
    let mut member = Process::start(command);
    member.address();
    store.set_nonblocking(true).unwrap();
    let (connection, _) = test_support::poll(|| store.accept().ok()).expect("a request");
    let lines = BufReader::new(connection).lines().map(Result::unwrap);
    let request: String = lines.take_while(|line| !line.is_empty()).collect();
    assert!(request.contains("Credential=from-profile/"), "{request}");
}

#[tokio::test]
async fn the_list_names_the_cluster_and_a_tilde_means_the_home_directory() {
    let store = BackupStore::new();
    let server = store.member(&[]);
    let request = PutRequest { key: "key".into(), ..PutRequest::default() };
    let response = Clients::connect(&server.endpoint()).await.unwrap().kv.put(request).await.unwrap();
    let cluster_id = format!("{:x}", response.into_inner().header.unwrap().cluster_id);
    let (home, name) = store.url.rsplit_once('/').unwrap();
    for format in ["-w=table", "-w=json"] {
        let flags = [&format!("--backup-url=~/{name}"), "--list", format];
        let listed = String::from_utf8(succeeds(store.restore().env("HOME", home).args(flags))).unwrap();
        assert!(listed.contains(&cluster_id), "{listed}");
    }
}

#[tokio::test]
async fn a_failed_restore_changes_nothing() {
    let store = BackupStore::new();
    let server = store.member(&[]);
    put(&server.endpoint(), 10, 0).await;
    wait_for_metric(&server, "revision", 2);
    server.kill().unwrap();
    let dir = store.dir.path();
    let chunk = dir_contents(dir).into_keys().rfind(|path| path.parent().unwrap().ends_with("log")).unwrap();
    std::fs::write(&chunk, "damage").unwrap();
    std::fs::write(dir.join("other"), "1".repeat(64)).unwrap();
    let before = dir_contents(dir);
    for (flags, words) in [
        ("", format!("{} is corrupt", chunk.file_name().unwrap().display()).as_str()),
        ("--backup-key-file=other", "is encrypted with another key"),
        ("--backup-key-file= --to-revision=2", "is encrypted: name its key"),
        ("--backup-key-file=none", "--backup-key-file: none: No such file"),
        ("--backup-ca-file=other", "--backup-ca-file: "),
        ("--backup-url=", "restore needs --backup-url"),
        ("--backup-url=none", "cannot open none"),
        ("--backup-url=.", "holds no backup"),
        ("--history=../x", "has no history"),
        ("--data-dir=other", "not empty or could not be read"),
        ("--to-revision=3", "the backup ends before it"),
        ("--to-revision=0", "at least 1"),
        ("--to-time=noon", "--to-time: \"noon\" is not a time"),
        ("--to-time=2001-01-01T00:00:00Z", "the backup begins after it"),
        ("--to-revision=1 --list", "only one of"),
    ] {
        fails_with(store.restore().args(flags.split_whitespace()), words);
        assert!(dir_contents(dir) == before, "{flags}");
    }
}

#[test]
fn rejects_invalid_settings_before_creating_anything() {
    let dir = memory_dir();
    let (data, url) = (dir.path().join("data"), format!("--backup-url={}", dir.path().display()));
    for (flag, words) in [
        (format!("{url}/data/backups").as_str(), "must not lie in the data directory"),
        ("--backup-url=ftp://user:hush@127.0.0.1", "--backup-url: takes no credentials"),
        ("--backup-key-file=", "--backup-key-file is empty"),
        ("--backup-ca-file=/dev/null", "--backup-ca-file: "),
        ("--backup-max-lag=0", "--backup-max-lag must be at least 100ms"),
        ("--backup-retention=-1h", "--backup-retention must be at least 1s"),
        ("--backup-buffer-bytes=1", "--backup-buffer-bytes must be from"),
        ("--backup-key-file=/dev/zero", "expected 64 hexadecimal digits"),
    ] {
        let command = with_memory_limit(&[], member_command(&data).arg(format!("{url}/backups")).arg(flag));
        let mut member = Process::start(command);
        assert_eq!(member.find_address().unwrap(), None, "{flag} was accepted");
        let stderr = member.log();
        assert!(stderr.contains(words) && !stderr.contains("hush"), "{flag}: {stderr}");
        assert_eq!(dir_contents(dir.path()).len(), 1, "{flag}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn keys_with_an_uncompressed_prefix_are_not_compressed() {
    let site = BackupStore::new();
    let server = site.member(&["--uncompressed-prefixes=/vault/"]);
    let mut clients = tests::Clients::connect(&server.endpoint()).await.unwrap();
    for (revision, key, secrets) in [(2, "/public", 0), (3, "/vault/a", 1), (4, "/registry/secrets/a", 2)] {
        let (key, value) = (key.into(), vec![7; 100_000].into());
        clients.kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
        wait_for_metric(&server, "revision", revision);
        assert_eq!(metric(&server, "written_bytes_total") as u64 / 100_000, secrets);
    }
}
