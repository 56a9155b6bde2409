//! A member reaches its quota, and an operator recovers it as etcd's manual describes.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use harness::test_support::until;
use tonic::Code;
use tonic::transport::Channel;

use super::http_get;
use super::member::{Running, Setup, error_of, get, metric, put, run};

const MEMBER: u64 = 0x8e9e_05c5_2164_694d;
const QUOTA: i64 = 8 << 20;

fn full() -> (Code, String) {
    (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".into())
}

fn start(dir: &tempfile::TempDir) -> Running {
    Running::start_with(dir.path(), Setup { quota_bytes: QUOTA, ..Setup::default() })
}

async fn alarms(maintenance: &mut MaintenanceClient<Channel>, action: AlarmAction) -> Vec<AlarmMember> {
    let request = match action {
        AlarmAction::Get => AlarmRequest::default(),
        _ => AlarmRequest { action: action as i32, member_id: MEMBER, alarm: AlarmType::Nospace as i32 },
    };
    maintenance.alarm(request).await.unwrap().into_inner().alarms
}

/// Puts 100 KiB values to ten keys in rotation, until a put is rejected.
async fn fill(kv: &mut KvClient<Channel>) -> usize {
    let value = "v".repeat(100 << 10);
    for at in 0..1000 {
        if let Err(status) = kv.put(put(&format!("k{}", at % 10), &value)).await {
            assert_eq!((status.code(), status.message().to_string()), full());
            return at;
        }
    }
    panic!("no write was rejected");
}

#[test]
fn a_full_member_rejects_puts_until_the_alarm_is_cleared() {
    run(|dir| async move {
        let member = start(&dir);
        let channel = member.channel().await;
        let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
        let puts = fill(&mut kv).await;
        assert!((80..=90).contains(&puts), "{puts} values of 100 KiB in 8 MiB");
        let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.errors, [format!("memberID:{MEMBER} alarm:NOSPACE")]);
        let alarm = AlarmMember { member_id: MEMBER, alarm: AlarmType::Nospace as i32 };
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await, [alarm]);
        let shown =
            format!("etcd_debugging_server_alarms{{alarm_type=\"NOSPACE\",server_id=\"{MEMBER:x}\"}}");
        assert_eq!(metric(&member, &shown), 1.0);
        for (path, code, body) in [
            ("/health", 503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"),
            ("/health?exclude=NOSPACE", 200, "{\"health\":\"true\",\"reason\":\"\"}"),
            ("/health?exclude=CORRUPT", 503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"),
            ("/readyz", 200, "ok\n"),
        ] {
            assert_eq!(http_get(member.address, path), (code, body.to_string()), "{path}");
        }
        member.stop();

        // The alarm survives a restart.
        let member = start(&dir);
        let channel = member.channel().await;
        let (mut kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));
        let mut maintenance = MaintenanceClient::new(channel);
        assert_eq!(error_of(kv.put(put("small", "")).await), full());
        assert_eq!(error_of(lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await), full());
        let delete = |key: &'static str, end: &'static str| DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        };
        let deletion = RequestOp { request: Some(Request::RequestDeleteRange(delete("k0", "k5"))) };
        let adding = RequestOp { request: Some(Request::RequestPut(put("small", ""))) };
        // The put is in the branch that is not taken.
        let either =
            TxnRequest { success: vec![deletion.clone()], failure: vec![adding], ..TxnRequest::default() };
        assert_eq!(error_of(kv.txn(either).await), full());
        let txn = TxnRequest { success: vec![deletion], ..TxnRequest::default() };
        assert!(kv.txn(txn).await.unwrap().into_inner().succeeded, "what adds nothing goes on");

        // Clearing the alarm alone does not help for long.
        assert_eq!(alarms(&mut maintenance, AlarmAction::Deactivate).await, [alarm]);
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await, []);
        fill(&mut kv).await;
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await, [alarm]);

        kv.delete_range(delete("k0", "k9")).await.unwrap();
        let revision = kv.range(get("k9", "")).await.unwrap().into_inner().header.unwrap().revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
        maintenance.defragment(DefragmentRequest {}).await.unwrap();
        let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
        assert!(status.db_size < QUOTA / 2, "{status:?}");
        assert_eq!(error_of(kv.put(put("small", "")).await), full(), "until the alarm is cleared");
        assert_eq!(alarms(&mut maintenance, AlarmAction::Deactivate).await, [alarm]);
        kv.put(put("k1", &"v".repeat(100 << 10))).await.unwrap();
        lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap();
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await, []);
        assert_eq!(metric(&member, &shown), 0.0);
        member.stop();
    });
}

const USED: &str = "graven_quota_used_bytes";

/// A member whose sorted base has 70 keys, which take two thirds of its quota.
async fn start_with_base(dir: &tempfile::TempDir) -> (Running, KvClient<Channel>) {
    let member = Running::start_with(dir.path(), Setup { quota_bytes: 2 << 20, ..Setup::default() });
    let mut kv = KvClient::new(member.channel().await);
    for key in 0..70 {
        kv.put(put(&format!("k{key:02}"), &"v".repeat(20_000))).await.unwrap();
    }
    let revision = kv.put(put("last", "")).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    assert_eq!(metric(&member, "graven_db_unswept_bytes"), 0.0);
    (member, kv)
}

/// Deletes the keys before `end`, and compacts at the revision of that deletion.
async fn delete_and_compact(kv: &mut KvClient<Channel>, end: &'static str, physical: bool) {
    let deletion = DeleteRangeRequest { key: "k".into(), range_end: end.into(), prev_kv: false };
    let revision = kv.delete_range(deletion).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical }).await.unwrap();
}

#[test]
fn a_physical_compaction_has_freed_its_space_in_the_base_when_it_responds() {
    run(|dir| async move {
        let (member, mut kv) = start_with_base(&dir).await;
        let before = metric(&member, USED);
        delete_and_compact(&mut kv, "k02", true).await;
        assert!(metric(&member, USED) < before - 39_000.0);
        member.stop();
    });
}

#[test]
fn any_compaction_after_a_large_deletion_frees_its_space() {
    run(|dir| async move {
        let (member, mut kv) = start_with_base(&dir).await;
        delete_and_compact(&mut kv, "l", false).await;
        let in_use = "etcd_mvcc_db_total_size_in_use_in_bytes";
        let is_free = async || Ok(metric(&member, USED) < 20_000.0 && metric(&member, in_use) < 400_000.0);
        until("the space is free", is_free).await.unwrap();
        member.stop();
    });
}

#[test]
fn a_write_waits_for_the_space_of_a_compaction_and_raises_the_alarm_only_without_it() {
    run(|dir| async move {
        let (member, mut kv) = start_with_base(&dir).await;
        let mut maintenance = MaintenanceClient::new(member.channel().await);
        delete_and_compact(&mut kv, "k12", false).await;
        kv.put(put("fits", &"v".repeat(800_000))).await.unwrap();
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await, []);

        delete_and_compact(&mut kv, "k13", false).await;
        assert_eq!(error_of(kv.put(put("more", &"v".repeat(800_000))).await), full());
        assert_eq!(alarms(&mut maintenance, AlarmAction::Get).await.len(), 1);
        member.stop();
    });
}
