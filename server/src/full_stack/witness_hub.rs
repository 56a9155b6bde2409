//! This member as the hub: it holds the key of another cluster's witness.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::AuthUserChangePasswordRequest;
use features::witness;
use features::witness::{Credentials, Identity, Problem, Store, Stored};
use harness::test_support::MetricsPage;
use replication::witness::WitnessRecord;

use super::member::{Running, run};
use super::users::{Users, by};

const SITE: Identity = Identity { cluster: 1, witness: 2, instance: 3 };
const NOW: Duration = Duration::ZERO;
const READ_WRITE: i32 = 2;

fn open(url: &str, credentials: &Credentials) -> Arc<dyn Store> {
    witness::open(&url.parse().unwrap(), credentials)
}

fn logins(hub: &Running) -> f64 {
    let labels = r#"{grpc_method="Authenticate",grpc_service="etcdserverpb.Auth",grpc_type="unary"}"#;
    MetricsPage::new(hub.metrics.render()).value(&format!("grpc_server_started_total{labels}")).unwrap()
}

#[test]
fn a_witness_key_is_written_only_if_its_revision_and_its_value_are_current() {
    run(|dir| async move {
        let hub = Running::start(dir.path());
        let store = open(&format!("http://{}/sites/17", hub.address), &Credentials::default());
        assert_eq!(store.read().await, Ok(None));
        let version = store.write(b"a", None).await.unwrap().unwrap();
        let first = Stored { bytes: b"a".to_vec(), version };
        assert_eq!(store.read().await, Ok(Some(first.clone())));
        let before_a_restore = Stored { bytes: b"b".to_vec(), ..first.clone() };
        assert_eq!(store.write(b"c", Some(&before_a_restore)).await, Ok(None));
        assert_eq!(store.write(b"c", None).await, Ok(None));
        assert!(store.write(b"a", Some(&first)).await.unwrap().is_some());
        assert_eq!(store.write(b"c", Some(&first)).await, Ok(None));
        store.delete().await.unwrap();

        let own = Identity { cluster: 0xcdf8_1819_4e3a_8c32, ..SITE };
        assert_eq!(
            witness::create(&*store, own, WitnessRecord::default(), NOW).await,
            Err(Problem::OwnCluster)
        );
        assert_eq!(store.read().await, Ok(None));
        hub.stop();
    });
}

#[test]
fn a_site_needs_only_its_witness_key_and_logs_in_once_for_each_token() {
    run(|dir| async move {
        let hub = Running::start(dir.path());
        let mut users = Users::begin(&hub).await;
        users.with("site", READ_WRITE, "/sites/17", "").await;
        let file = dir.path().join("password");
        std::fs::write(&file, "site\n").unwrap();
        let (user, password_file) = (Some("site".to_owned()), Some(file.clone()));
        let credentials = Credentials { user, password_file, ..Credentials::default() };
        let url = format!("http://{}/sites/17", hub.address);
        let (store, before) = (open(&url, &credentials), logins(&hub));
        witness::create(&*store, SITE, WitnessRecord::default(), NOW).await.unwrap();
        witness::check_conditions(&*store, SITE, NOW).await.unwrap();
        assert_eq!(logins(&hub), before + 1.0);

        // This ends the token. The old password is tried only once.
        let (name, password) = ("site".to_owned(), "next".to_owned());
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        users.auth.user_change_password(by(&users.root, change)).await.unwrap();
        for _ in 0..3 {
            assert!(matches!(store.read().await, Err(Problem::Denied(_))));
        }
        assert_eq!(logins(&hub), before + 2.0);
        std::fs::write(&file, "next\n").unwrap();
        witness::discard(&*store, SITE, NOW).await.unwrap();
        assert_eq!(store.read().await, Ok(None));
        assert_eq!(logins(&hub), before + 3.0);

        for other in [open(&format!("{url}0"), &credentials), open(&url, &Credentials::default())] {
            assert!(matches!(other.read().await, Err(Problem::Denied(_))));
        }
        hub.stop();
    });
}

#[test]
fn a_witness_login_skips_broken_and_frozen_hosts_and_the_blank_lines_of_a_password_file() {
    run(|dir| async move {
        let hub = Running::start(dir.path());
        let mut users = Users::begin(&hub).await;
        users.with("site", READ_WRITE, "/k", "").await;
        let file = dir.path().join("password");
        std::fs::write(&file, "site\r\n\r\n").unwrap();
        let mut credentials = Credentials::default();
        (credentials.user, credentials.password_file) = (Some("site".to_owned()), Some(file));
        let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [first, second] = [&frozen, &broken].map(|host| host.local_addr().unwrap());
        tokio::spawn(async move { while broken.accept().await.is_ok() {} });
        let (url, before) = (format!("http://{first},{second},{}/k", hub.address), logins(&hub));
        assert!(open(&url, &credentials).write(b"a", None).await.unwrap().is_some());
        assert_eq!(logins(&hub), before + 1.0);

        let nowhere = open(&format!("http://{second},{second}/k"), &credentials);
        assert!(matches!(nowhere.write(b"a", None).await, Err(Problem::UnreachableWithoutTls(_))));
        hub.stop();
    });
}
