//! Surprising auth rules of etcd.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::{AlarmRequest, AlarmType, AuthRoleGetRequest};

use super::member::{Running, error_of, get, put, run};
use super::users::{Users, by, denied};

#[test]
fn a_grant_replaces_only_the_first_permission_of_its_key() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.add("alice").await;
        for (kind, end) in [(0, ""), (1, "c"), (0, "c"), (2, "")] {
            users.grant("alice", kind, "a", end).await;
        }
        let request = by(&users.root, AuthRoleGetRequest { role: "alice".into() });
        let held = users.auth.role_get(request).await.unwrap().into_inner().perm;
        assert_eq!(held.iter().map(|held| held.perm_type).collect::<Vec<_>>(), [2, 1, 0]);
        member.stop();
    });
}

#[test]
fn alarm_errors_precede_permission_errors() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", 2, "a", "").await;
        let mut kv = KvClient::new(users.channel.clone());
        let mut maintenance = MaintenanceClient::new(users.channel.clone());
        for (alarm, text) in [
            (AlarmType::Nospace, "etcdserver: mvcc: database space exceeded"),
            (AlarmType::Corrupt, "etcdserver: corrupt cluster"),
        ] {
            let raise =
                AlarmRequest { action: AlarmAction::Activate as i32, member_id: 5, alarm: alarm as i32 };
            maintenance.alarm(by(&users.root, raise)).await.unwrap();
            assert_eq!(error_of(kv.put(by(&token, put("b", ""))).await).1, text);
            assert_eq!(error_of(kv.put(by("x", put("b", ""))).await).1, "etcdserver: invalid auth token");
            assert_eq!(error_of(kv.range(by(&token, get("b", ""))).await), denied());
        }
        member.stop();
    });
}
