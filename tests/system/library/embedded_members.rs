//! Several members in one process.

use std::fs;

use api::etcdserverpb::MemberRemoveRequest;
use cluster_tests::{Client, eventually};
use graven::{Server, ServerError};
use harness::test_support::{Port, TIMEOUT, http, memory_dir, wait_until};

use super::embedded::{LONG_ELECTION, address, block_on, corrupt, data_dir, in_own_process, with_cores};

fn put(server: &Server, key: &str, value: &str) {
    block_on(async {
        let client = Client::at(address(server));
        eventually("a put", async || Ok(client.put(key, value).await?)).await.unwrap();
    });
}

fn assert_value(server: &Server, key: &str, value: &str) {
    block_on(async {
        let client = Client::at(address(server));
        let found = eventually("a get", async || Ok(client.get(key).await?)).await.unwrap();
        assert_eq!(found.as_deref(), Some(value));
    });
}

#[test]
fn three_members_form_a_cluster_and_repair_one_at_its_next_start() {
    let test = "library::embedded_members::three_members_form_a_cluster_and_repair_one_at_its_next_start";
    in_own_process(test, &[], || {
        let (dir, ports) = (memory_dir(), [(); 3].map(|()| Port::reserve().unwrap()));
        let url = |n: usize| format!("http://{}", ports[n].address());
        let spawn = |n: usize| {
            let flags = [
                format!("--name=m{n}"),
                data_dir(&dir.path().join(n.to_string())),
                format!("--listen-peer-urls={}", url(n)),
                format!("--initial-cluster=m0={},m1={},m2={}", url(0), url(1), url(2)),
                "--scrub-interval=1s".to_owned(),
            ];
            Server::spawn(with_cores(flags)).unwrap()
        };
        let ready = |server: Server| server.wait_until_ready(TIMEOUT).map(|()| server).unwrap();
        let [first, second, third] = [0, 1, 2].map(spawn).map(ready);
        put(&first, "key", "the first value");
        assert_value(&third, "key", "the first value");
        let peers = third.data_dir().join("member/peers");
        wait_until("it knows its peers", || {
            fs::read_to_string(&peers).is_ok_and(|text| text.contains(&url(1)))
        });
        // A stop writes the database.
        third.stop().unwrap();

        let third = ready(spawn(2));
        corrupt(third.data_dir(), "the first value");
        let error = third.wait();
        assert!(matches!(&error, ServerError::Repair(reason) if reason.contains("member/db")), "{error}");
        assert_eq!(third.stop(), Err(error));
        put(&second, "later", "without the third");

        let third = ready(spawn(2));
        assert!(third.data_dir().join("member/damaged").exists());
        assert_value(&third, "key", "the first value");
        assert_value(&third, "later", "without the third");
    });
}

#[test]
fn an_added_member_takes_a_snapshot_and_stops_when_it_is_removed() {
    let test = "library::embedded_members::an_added_member_takes_a_snapshot_and_stops_when_it_is_removed";
    in_own_process(test, &[], || {
        let dir = memory_dir();
        let short_log =
            ["--snapshot-catchup-entries=1", "--snapshot-count=1", "--strict-reconfig-check=false"];
        // Membership changes are not retried, so a stall must not cause an election.
        let start = || {
            Server::start_with(with_cores(
                [&[&*data_dir(dir.path()), LONG_ELECTION], &short_log[..]].concat(),
            ))
            .unwrap()
        };
        let first = start();
        (0..10).for_each(|n| put(&first, "key", &n.to_string()));
        first.stop().unwrap();
        // It has other ports now.
        let first = start();

        let error = first.add_member([
            "--cert-file=/no/such/file",
            "--key-file=/no/such/file",
            "--listen-client-urls=https://127.0.0.1:0",
        ]);
        assert!(matches!(error, Err(ServerError::Start(_))), "{error:?}");
        let error = first.add_member([data_dir(dir.path())]);
        assert!(matches!(error, Err(ServerError::Flags(_))), "{error:?}");

        let second = first.add_member(with_cores([LONG_ELECTION])).unwrap();
        assert_value(&second, "key", "9");
        let metrics = http::get(address(&second), "/metrics").unwrap().body;
        assert!(
            metrics.contains("\netcd_snap_db_save_total_duration_seconds_count 1\n"),
            "it took no snapshot"
        );
        block_on(async {
            let client = Client::at(address(&first));
            let members = client.members().await.unwrap();
            assert!(members.len() == 2 && members.iter().all(|member| !member.is_learner), "{members:?}");
            let id = members.iter().find(|member| member.name == "member-2").unwrap().id;
            client.cluster().member_remove(MemberRemoveRequest { id }).await.unwrap();
        });
        assert_eq!((second.wait(), second.stop()), (ServerError::Removed, Err(ServerError::Removed)));
        put(&first, "key", "alone again");
    });
}

#[test]
fn a_cluster_that_grew_from_a_store_restarts_without_flags_for_its_peer_ports() {
    let test = "library::embedded_members::a_cluster_that_grew_from_a_store_restarts_without_flags_for_its_peer_ports";
    in_own_process(test, &[], || {
        // Reserved, so that no other test takes a port between the starts.
        let (dir, ports) = (memory_dir(), [(); 2].map(|()| Port::reserve().unwrap()));
        let flags = |n: usize| vec![format!("--name=m{n}"), data_dir(&dir.path().join(n.to_string()))];
        // A stall must not cause an election, but a stop may wait for two of these timeouts.
        let with_port = |n: usize| {
            let listen = format!("--listen-peer-urls=http://{}", ports[n].address());
            [flags(n), vec![listen, "--election-timeout=5000".to_owned()]].concat()
        };
        let store = graven::Store::open(dir.path().join("0")).unwrap();
        store.keyspace("users").unwrap().put("ada", "Ada").unwrap();
        drop(store);
        let first = Server::start_with(with_cores(with_port(0))).unwrap();
        first.add_member(with_cores(with_port(1))).unwrap().stop().unwrap();
        first.stop().unwrap();

        let listener = std::net::TcpListener::bind(ports[0].address()).unwrap();
        let error = Server::spawn(flags(0)).unwrap_err();
        assert!(
            matches!(&error, ServerError::Start(reason) if reason.contains(&ports[0].address().to_string())),
            "{error}"
        );
        drop(listener);
        for server in &[0, 1].map(|n| Server::spawn(with_cores(flags(n))).unwrap()) {
            server.wait_until_ready(TIMEOUT).unwrap();
            assert_value(server, "users/ada", "Ada");
        }
    });
}
