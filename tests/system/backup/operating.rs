//! The state besides keys that a restore brings back; outages, retention and invalid input.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use test_support::Server;
use tests::{Clients, Seen, enable_auth, picture, seen};

use super::{KEY, Site, metrics, reaches, until};
use crate::member::{Launcher, Outcome};

async fn put(endpoint: &str, bytes: usize, lease: i64) {
    let (key, value) = (format!("key{lease}").into(), vec![b'v'; bytes].into());
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    Clients::connect(endpoint).await.unwrap().kv.put(request).await.unwrap();
}

async fn everything(server: &Server) -> Seen {
    Seen { members: [].into(), ..seen(&server.endpoint()).await.unwrap() }
}

#[track_caller]
fn refuses(command: &mut Command, words: &str) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words), "{command:?}: {said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_users_alarms_and_compactions_come_back() {
    let site = Site::new();
    let server = site.member(&["--log-level=debug", "--bcrypt-cost=4"]);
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
    until(&server, "all to be sent", || metrics(&server)["buffered_bytes"] == 0.0);
    assert_eq!(everything(&site.restored(&["--to-revision=4"])).await, early);
    assert_eq!(everything(&site.restored(&[])).await, late);
    let raised =
        everything(&site.restored(&["--to-revision=4", "--bump-revision=96", "--mark-compacted"])).await;
    assert_eq!(
        (raised.revision, raised.compacted, &raised.history[&100].0),
        (100, 100, &early.history[&4].0)
    );
    for secret in std::env::var("BACKUP_TEST_SECRET").into_iter().chain([KEY.to_owned()]) {
        assert!(!server.log().contains(&secret));
    }
}

#[tokio::test]
async fn a_long_outage_is_a_named_gap() {
    let site = Site::new();
    let server = site.member(&["--backup-buffer-bytes=65536", "--backup-max-lag=2s"]);
    site.cut_off();
    reaches(&server, "failures_total", 1);
    for _ in 0..10 {
        put(&server.endpoint(), 20_000, 0).await;
    }
    let during = metrics(&server);
    assert!(during["healthy"] == 0.0 && during["revision"] == 1.0 && during["buffered_bytes"] <= 65536.0);
    site.connect();
    for (metric, least) in [("revision", 11), ("gaps_total", 1), ("healthy", 1)] {
        reaches(&server, metric, least);
    }
    until(&server, "a warning", || server.log().contains("the backup has a gap"));
    assert_eq!(site.stretches(), [(1, 1, false), (1, 11, true), (11, 11, false)]);
    refuses(site.restore().arg("--to-revision=5"), "there is a gap after revision 1");
    assert_eq!(everything(&site.restored(&[])).await, everything(&server).await);
}

#[tokio::test]
async fn old_moments_expire() {
    let site = Site::new();
    let server = site.member(&["--backup-retention=1s"]);
    put(&server.endpoint(), 10, 0).await;
    until(&server, "revision 1 to expire", || site.stretches() == [(2, 2, false)]);
    let before = everything(&server).await;
    server.kill().unwrap();
    assert_eq!(everything(&site.restored(&[])).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_never_answers_holds_up_neither_start_nor_writes_nor_stop() {
    let (silent, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let endpoint = format!("AWS_ENDPOINT=http://{}", silent.local_addr().unwrap());
    let wrapper = ["env", "-i", &endpoint, "AWS_ACCESS_KEY_ID=dummy", "AWS_SECRET_ACCESS_KEY=dummy"]
        .map(Into::into)
        .into();
    let trial = Launcher { wrapper, flags: vec!["--backup-url=s3://bucket".into()] };
    let Outcome::Serving(member, endpoint) = trial.serve(dir.path()).unwrap() else { panic!("it has ended") };
    put(&endpoint, 10, 0).await;
    assert_eq!(member.terminate().unwrap().signal(), Some(15));
}

#[tokio::test]
async fn a_refused_restore_leaves_nothing() {
    let site = Site::new();
    let server = site.member(&[]);
    put(&server.endpoint(), 10, 0).await;
    reaches(&server, "revision", 2);
    server.kill().unwrap();
    let dir = site.dir.path();
    let piece = picture(dir).into_keys().rfind(|path| path.parent().unwrap().ends_with("log")).unwrap();
    std::fs::write(&piece, "damage").unwrap();
    std::fs::write(dir.join("other"), "1".repeat(64)).unwrap();
    let before = picture(dir);
    for (flags, words) in [
        ("", format!("{} is damaged", piece.file_name().unwrap().display()).as_str()),
        ("--backup-key-file=other", "is encrypted with another key"),
        ("--backup-key-file= --to-revision=2", "is encrypted: name its key"),
        ("--backup-key-file=none", "--backup-key-file: none: No such file"),
        ("--backup-url=", "restore needs --backup-url"),
        ("--backup-url=none", "cannot open none"),
        ("--backup-url=.", "holds no backup"),
        ("--history=../x", "has no history"),
        ("--data-dir=folder", "not empty"),
        ("--to-revision=3", "the backup ends before it"),
        ("--to-revision=0", "at least 1"),
        ("--to-time=noon", "--to-time: \"noon\" is not a time"),
        ("--to-time=2001-01-01T00:00:00Z", "the backup begins after it"),
        ("--to-revision=1 --list", "only one of"),
    ] {
        refuses(site.restore().args(flags.split_whitespace()), words);
        assert!(picture(dir) == before, "{flags}");
    }
}

#[test]
fn bad_settings_are_refused_before_anything_is_made() {
    let dir = tempfile::tempdir().unwrap();
    let (data, url) = (dir.path().join("data"), format!("--backup-url={}", dir.path().display()));
    for (flag, words) in [
        (format!("{url}/data/backups").as_str(), "must not lie in the data directory"),
        ("--backup-url=ftp://user:hush@127.0.0.1", "--backup-url: takes no credentials"),
        ("--backup-key-file=", "--backup-key-file is empty"),
        ("--backup-max-lag=0", "--backup-max-lag must be at least 100ms"),
        ("--backup-retention=-1h", "--backup-retention must be at least 1s"),
        ("--backup-buffer-bytes=1", "--backup-buffer-bytes must be from"),
        ("--backup-key-file=/dev/zero", "expected 64 hexadecimal digits"),
    ] {
        let trial = Launcher { flags: vec![format!("{url}/backups"), flag.into()], ..Launcher::default() };
        let Outcome::Exited(_, said) = trial.serve(&data).unwrap() else { panic!("{flag} is taken") };
        assert!(said.contains(words) && !said.contains("hush"), "{flag}: {said}");
        assert_eq!(picture(dir.path()).len(), 1, "{flag}");
    }
}
