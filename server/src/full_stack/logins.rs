//! Logins during password guessing.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::authpb::UserAddOptions;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};
use tonic::Code;

use super::member::{Running, Setup, error_of, metric, put, run};
use super::users::{Users, by, denied};

/// The error of a failing login.
async fn guess(users: &mut Users, name: &str, password: &str) -> (Code, String) {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    error_of(users.auth.authenticate(request).await)
}

fn failed() -> (Code, String) {
    let text = "etcdserver: authentication failed, invalid user ID or password";
    (Code::InvalidArgument, text.into())
}

/// The clock is stopped, so failures never expire.
#[test]
fn s18_a_rate_limited_login_does_not_reveal_a_correct_password() {
    run(|dir| async move {
        let time = Arc::new(Mutex::new(Instant::now()));
        let clock = Arc::clone(&time);
        let setup = Setup { clock: Arc::new(move || *clock.lock().unwrap()), ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let mut users = Users::begin(&member).await;
        users.add("alice").await;
        users.add("bob").await;
        users.log_in("alice").await;
        let compared = metric(&member, "graven_passwords_compared_total");
        let too_many = (Code::Unknown, "etcdserver: too many requests".to_owned());
        for number in 0..30 {
            let expected = if number < 10 { failed() } else { too_many.clone() };
            assert_eq!(guess(&mut users, "alice", &number.to_string()).await, expected, "{number}");
        }
        assert_eq!(metric(&member, "graven_passwords_compared_total"), compared + 10.0);
        assert_eq!(metric(&member, "graven_logins_refused_total"), 20.0);
        assert_eq!(guess(&mut users, "alice", "alice").await, too_many);
        users.log_in("bob").await;
        *time.lock().unwrap() += Duration::from_millis(100);
        assert_eq!(guess(&mut users, "alice", "one more").await, failed());
        assert_eq!(guess(&mut users, "alice", "and another").await, too_many);
        *time.lock().unwrap() += Duration::from_millis(200);
        users.log_in("alice").await;
        member.stop();
    });
}

/// All clients have the same address, as behind a load balancer. The clock is stopped, so failures never expire.
#[test]
fn clients_with_outdated_passwords_lock_no_other_client_out() {
    run(|dir| async move {
        let now = Instant::now();
        let member =
            Running::start_with(dir.path(), Setup { clock: Arc::new(move || now), ..Setup::default() });
        let mut users = Users::begin(&member).await;
        users.add("alice").await;
        users.add("bob").await;
        let compared = metric(&member, "graven_passwords_compared_total");
        for number in 0..30 {
            assert_eq!(guess(&mut users, "alice", "outdated").await, failed());
            assert_eq!(guess(&mut users, &format!("deleted-{number}"), "outdated").await, failed());
        }
        assert_eq!(metric(&member, "graven_passwords_compared_total"), compared + 31.0);
        users.log_in("bob").await;
        users.log_in("alice").await;
        // The outdated password is checked again once it may have become right.
        let change = AuthUserChangePasswordRequest {
            name: "alice".into(),
            password: "outdated".into(),
            ..Default::default()
        };
        users.auth.user_change_password(by(&users.root, change)).await.unwrap();
        let login = AuthenticateRequest { name: "alice".into(), password: "outdated".into() };
        users.auth.authenticate(login).await.unwrap();
        member.stop();
    });
}

/// A wrong password, an unknown user and a user without a password all cost one hash.
#[test]
fn s19_unknown_users_cost_the_same_hash() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let options = Some(UserAddOptions { no_password: true });
        let request = AuthUserAddRequest { name: "card".into(), options, ..Default::default() };
        users.auth.user_add(by(&users.root, request)).await.unwrap();
        let mut before = metric(&member, "graven_passwords_compared_total");
        for name in ["root", "nobody", "", "card"] {
            let response = guess(&mut users, name, "wrong").await;
            // For the last one, etcd reveals that there is no password.
            assert_eq!(response == failed(), name != "card", "{name}: {response:?}");
            before += 1.0;
            assert_eq!(metric(&member, "graven_passwords_compared_total"), before, "{name}");
        }
        member.stop();
    });
}

/// A token follows its user's current roles, and becomes invalid when the password changes.
#[test]
fn s20_a_password_change_invalidates_tokens() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", 1, "a", "").await;
        let mut kv = KvClient::new(users.channel.clone());
        kv.put(by(&token, put("a", ""))).await.unwrap();
        let revoked = AuthUserRevokeRoleRequest { name: "alice".into(), role: "alice".into() };
        users.auth.user_revoke_role(by(&users.root, revoked)).await.unwrap();
        assert_eq!(error_of(kv.put(by(&token, put("a", ""))).await), denied());
        let changed = AuthUserChangePasswordRequest {
            name: "alice".into(),
            password: "new".into(),
            ..Default::default()
        };
        users.auth.user_change_password(by(&users.root, changed)).await.unwrap();
        let over = error_of(kv.put(by(&token, put("a", ""))).await);
        assert_eq!(over, (Code::Unauthenticated, "etcdserver: invalid auth token".into()));
        assert_eq!(guess(&mut users, "alice", "alice").await, failed());
        let request = AuthenticateRequest { name: "alice".into(), password: "new".into() };
        users.auth.authenticate(request).await.unwrap();
        member.stop();
    });
}
