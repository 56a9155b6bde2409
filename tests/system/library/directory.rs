//! The library's directory is that of a cluster's only member.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    DefragmentRequest, LeaseGrantRequest, MemberUpdateRequest, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest,
};
use cluster_tests::{Member, Plan, Role, eventually};
use graven::{Batch, Condition, Error, KeyRange, Store, TableDefinition};
use harness::test_support::{
    Process, Server, TestCommand, binary, child_argument, child_command, memory_dir, server_binary,
};
use tests::{dir_contents, enable_auth, visible_state};
use tonic::codegen::tokio_stream;

use super::contents::Contents;

pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);

/// Writes of every kind, of which some are compacted.
pub(super) fn fill(store: &Store, prefix: &str) -> Result<()> {
    let key = |name: &str| format!("{prefix}/{name}");
    store.put(key("a"), "compacted")?;
    let compacted = store.put(key("a"), "old")?;
    let (kept, revoked) = (store.grant_lease(DAY)?, store.grant_lease(DAY)?);
    store.write(Batch::new().put(key("a"), "new").put(key("b/1"), "").put_with_lease(
        key("c"),
        "leased",
        kept,
    ))?;
    store.put_with_lease(key("d"), "revoked", revoked)?;
    store.write_if([Condition::value(key("a"), "new")], Batch::new().put(key("b/2"), [0, 255]))?.unwrap();
    store.revoke_lease(revoked)?;
    store.delete_range(KeyRange::prefix(key("b/")))?;
    Ok(store.compact(compacted)?)
}

/// Returns the members that the error names.
pub(super) fn assert_rejected_as_member(dir: &Path) -> Vec<String> {
    let before = dir_contents(dir);
    let error = Store::open(dir).unwrap_err();
    assert!(error.to_string().contains(dir.to_str().unwrap()), "{error}");
    assert!(dir_contents(dir) == before, "the directory has changed");
    let Error::InCluster { members, .. } = error else { panic!("{error}") };
    members
}

/// The library has listed the member with the default peer URL.
pub(crate) async fn publish_peer_url(member: &Member) -> Result<()> {
    let update = MemberUpdateRequest { id: member.id().await?, peer_urls: vec![member.peer_url()] };
    eventually("an update", async || Ok(member.client().cluster().member_update(update.clone()).await?))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_server_compresses_nothing_that_the_stored_options_exclude() -> Result<()> {
    const KEYS: usize = 2000;
    let value = |name: &str| format!("the {name} value of an object with many equal fields; ").repeat(10);
    for is_compressed in [true, false] {
        let server = Server::start_prepared(server_binary(), &[], |dir| {
            let store =
                graven::Options::new().compression(is_compressed).uncompressed_prefix("secret/").open(dir)?;
            let mut batch = Batch::new();
            for name in ["public", "secret"] {
                (0..KEYS).for_each(|key| _ = batch.put(format!("{name}/{key}"), value(name)));
            }
            store.write(&batch)?;
            Ok(store.close()?)
        })?;
        // This encodes every value again.
        let client = cluster_tests::Client::at(server.endpoint().parse()?);
        client.maintenance().defragment(DefragmentRequest::default()).await?;
        let file =
            String::from_utf8_lossy(&std::fs::read(base::files::database(&server.data_dir()))?).into_owned();
        let are_all_plain = |name: &str| file.matches(&value(name)).count() >= KEYS;
        assert_eq!((are_all_plain("secret"), are_all_plain("public")), (true, !is_compressed));
    }
    Ok(())
}

#[tokio::test]
async fn is_shared_with_a_server_that_has_users_across_kills() -> Result<()> {
    if let Some(dir) = child_argument() {
        let store = Store::open(dir)?;
        ensure!(store.get("server")?.is_some());
        fill(&store, "library")?;
        println!("\ncontents: {:?}", Contents::of_store(&store)?);
        return std::future::pending().await;
    }
    let mut server = Server::start(&["--bcrypt-cost=4"])?;
    enable_auth(&server.endpoint()).await?;
    let anonymous = cluster_tests::Client::at(server.endpoint().parse()?);
    anonymous.login("root", "root").await?.put("server", "by root").await?;
    // The log has these entries, which must be rejected again when the library replays them.
    ensure!(anonymous.login("ann", "ann").await?.put("server", "by ann").await.is_err());
    let before = visible_state(&server.endpoint()).await?;
    server.kill()?;

    let test = "library::directory::is_shared_with_a_server_that_has_users_across_kills";
    let mut child = Process::spawn(&mut child_command(test, server.data_dir()))?;
    let written = child.wait_for_line("contents: ")?;
    child.kill()?;

    server.restart()?;
    assert_eq!(format!("contents: {:?}", Contents::of_server(&server.endpoint()).await?), written);
    assert!(written.contains("by root") && written.contains("library/a"), "{written}");
    let after = visible_state(&server.endpoint()).await?;
    assert_eq!((after.auth, after.users, after.roles), (true, before.users, before.roles));
    let anonymous = cluster_tests::Client::at(server.endpoint().parse()?);
    assert_eq!(anonymous.get("library/a").await.unwrap_err().message(), "etcdserver: user name is empty");
    Ok(())
}

#[tokio::test]
async fn a_server_shows_the_exact_numbers_of_blind_puts() -> Result<()> {
    let mut seen = Vec::new();
    // A store that exceeds its memory puts blindly.
    for memory_bytes in [1 << 20, 1 << 30] {
        let server = Server::start_prepared(server_binary(), &[], |dir| {
            let options = graven::Options::new()
                .total_memory_bytes(memory_bytes)
                .retention(graven::Retention::Revisions(1000));
            let store = options.compression(false).open(dir)?;
            for (round, step) in [1, 7, 14, 21, 35].into_iter().enumerate() {
                let mut batch = Batch::new();
                for key in (0..500).step_by(step) {
                    batch.put(format!("{key:03}"), round.to_string().repeat(2000));
                }
                store.write(&batch)?;
                let revision = store.put("round", round.to_string())?;
                if round < 2 {
                    store.compact(revision)?;
                }
            }
            Ok(store.close()?)
        })?;
        let client = cluster_tests::Client::at(server.endpoint().parse()?);
        for key in ["000", "007", "021", "499"] {
            client.put(key, "by the server").await?;
        }
        let state = visible_state(&server.endpoint()).await?;
        let (newest, _hash) = &state.history[&state.revision];
        assert_eq!([0, 7, 14, 499].map(|key| newest[key].version), [6, 3, 3, 2]);

        let create = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: state.compacted + 1,
            prev_kv: true,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut responses = client.watch().watch(requests).await?.into_inner();
        let mut events: Vec<api::mvccpb::Event> = Vec::new();
        while events
            .last()
            .and_then(|event| event.kv.as_ref())
            .is_none_or(|kv| kv.mod_revision < state.revision)
        {
            events.extend(responses.message().await?.expect("the watch continues").events);
        }
        seen.push((state.history, events));
    }
    assert!(seen[0].0 == seen[1].0, "the keys or the hashes differ");
    assert!(seen[0].1 == seen[1].1, "the events differ");
    Ok(())
}

#[tokio::test]
async fn a_table_keeps_its_types_in_a_server_and_gravenutl_shows_it() -> Result<()> {
    const JOBS: TableDefinition<(String, i32), u64> = TableDefinition::new("jobs");
    let mut server = Server::start(&[])?;
    server.kill()?;
    let store = Store::open(server.data_dir())?;
    for (priority, size) in [(-1, 10), (2, 20), (3, 30)] {
        store.table(JOBS)?.put(("mail", priority), size)?;
    }
    drop(store);
    server.restart()?;
    cluster_tests::Client::at(server.endpoint().parse()?).put("notes/\x1b", "by a client").await?;

    let dir = server.data_dir();
    let inspect = |flags: &[&str]| -> Result<String> {
        let output = Command::for_test(binary("gravenutl")).arg("inspect").args(flags).arg(&dir).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let in_use = inspect(&["--keyspaces"]).unwrap_err().to_string();
    assert!(in_use.contains("is in use by another process; stop that first"), "{in_use}");
    server.kill()?;

    let before = dir_contents(&dir);
    let listed: serde_json::Value = serde_json::from_str(&inspect(&["--keyspaces", "-w=json"])?)?;
    let jobs = serde_json::json!({"name": "jobs", "types": "<(String, i32), u64>", "keys": 3, "key_bytes": 39, "value_bytes": 24});
    assert_eq!(listed["keyspaces"][0], jobs);
    assert!(inspect(&["--keyspaces"])?.contains("notes"));
    assert_eq!(inspect(&["--keyspace=jobs", r#"--from=("mail", 0)"#, "--limit=1"])?, "(\"mail\", 2) = 20\n");
    assert_eq!(inspect(&["--keyspace=notes"])?, "\"\\u{1b}\" = \"by a client\"\n");
    assert!(dir_contents(&server.data_dir()) == before, "the directory has changed");

    let wrong = Store::open(server.data_dir())?.table(TableDefinition::<u8, u64>::new("jobs"));
    assert!(matches!(wrong, Err(Error::WrongType { .. })), "{wrong:?}");
    Ok(())
}

/// Such a writer has only a shared lock on the marker, so its lock on `member/` must stop the commands.
#[cfg(target_os = "linux")]
#[test]
fn gravenutl_rejects_the_directory_of_a_sharing_writer() -> Result<()> {
    let dir = memory_dir();
    let store = graven::Options::new().shared(true).open(dir.path().join("source"))?;
    store.put("key", "value")?;

    let commands = [
        "export --data-dir source --to target",
        "snapshot restore source/member/db --data-dir target --skip-hash-check --timeout 1ms",
    ];
    for arguments in commands {
        let mut command = Command::for_test(binary("gravenutl"));
        let output = command.args(arguments.split(' ')).current_dir(dir.path()).output()?;
        let stderr = String::from_utf8(output.stderr)?;
        assert!(!output.status.success(), "{arguments}: {stderr}");
        assert!(stderr.contains("source/member; stop the member first"), "{arguments}: {stderr}");
        assert!(!dir.path().join("target").exists(), "{arguments}");
    }
    Ok(store.close()?)
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn goes_to_the_server_to_three_members_and_back() -> Result<()> {
        let mut cluster = Plan::of(1).flags(&["--strict-reconfig-check=false"]).prepare()?;
        let dir = cluster[0].data_dir();
        let store = Store::open(&dir)?;
        fill(&store, "library")?;
        let written = Contents::of_store(&store)?;
        ensure!(written.history.len() == 6 && written.leases.len() == 1, "{written:?}");
        store.close()?;

        cluster.start().await?;
        assert_eq!(Contents::of_server(&cluster[0].endpoint()).await?, written);
        assert!(matches!(Store::open(&dir), Err(Error::Locked { .. })));

        publish_peer_url(&cluster[0]).await?;
        for _ in 1..3 {
            let new = cluster.join(server_binary(), Role::Learner).await?;
            cluster.promote(new).await?;
            assert_eq!(Contents::of_server(&cluster[new].endpoint()).await?, written);
        }

        let ids = [cluster[0].id().await?, cluster[1].id().await?, cluster[2].id().await?];
        cluster.move_leader(1).await?;
        cluster[0].kill()?;
        let named = assert_rejected_as_member(&dir);
        assert!(
            ids.iter().all(|id| named.iter().any(|member| member.ends_with(&format!("{id:x}")))),
            "{named:?}"
        );
        let client = cluster[2].client();
        eventually("a lease with a key", async || {
            // An earlier attempt may have granted it.
            let _ = client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 3600 }).await;
            Ok(client.kv().put(PutRequest { key: "cluster".into(), lease: 7, ..Default::default() }).await?)
        })
        .await?;
        cluster.start().await?;
        cluster.converged().await?;
        let grown = Contents::of_server(&cluster[2].endpoint()).await?;
        assert!(
            written.history.iter().all(|(revision, keys)| grown.history[revision] == *keys)
                && grown != written
        );

        cluster.move_leader(0).await?;
        for n in [2, 1] {
            cluster.remove(n).await?;
            cluster[n].kill()?;
        }
        assert_eq!(Contents::of_server(&cluster[0].endpoint()).await?, grown);
        cluster[0].terminate().await?;
        assert_eq!(Contents::of_dir(&dir)?, grown);
        // The directory of a removed member is not a store of its own.
        assert!(matches!(
            Store::open(cluster[2].data_dir()),
            Err(Error::InCluster { .. } | Error::Unusable { .. })
        ));

        fill(&Store::open(&dir)?, "again")?;
        let last = Contents::of_dir(&dir)?;
        cluster[0].start()?;
        cluster[0].ready().await?;
        assert_eq!(Contents::of_server(&cluster[0].endpoint()).await?, last);
        cluster.close();
        Ok(())
    }

    /// The log never has the transaction's writes, so new members must get them in a snapshot.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_store_that_a_large_transaction_has_filled_grows_into_a_cluster() -> Result<()> {
        let mut cluster = Plan::of(1).flags(&["--strict-reconfig-check=false"]).prepare()?;
        let store = graven::Options::new()
            .member_options(|member| member.buffer_bytes = Some(10_000))
            .open(cluster[0].data_dir())?;
        fill(&store, "before")?;
        let lease = store.grant_lease(DAY)?;
        store.transaction(|txn| {
            txn.delete_range(KeyRange::prefix("before/a"))?;
            for number in 0..2000_u32 {
                txn.put(format!("sorted/{}", number * 7 % 1500), number.to_string())?;
            }
            txn.put_with_lease("sorted/leased", "", lease)
        })?;
        let revision = store.put("after", "")?;
        let written = Contents::of_store(&store)?;
        ensure!(written.history[&revision].len() == 1503, "{written:?}");
        store.close()?;

        cluster.start().await?;
        publish_peer_url(&cluster[0]).await?;
        for _ in 1..3 {
            let new = cluster.join(server_binary(), Role::Learner).await?;
            cluster.promote(new).await?;
            assert_eq!(Contents::of_server(&cluster[new].endpoint()).await?, written);
        }
        // This compares the members' hashes.
        assert_eq!(cluster.converged().await?, revision);
        cluster.close();
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_server_replays_the_largest_write_and_sends_it_to_a_new_peer() -> Result<()> {
        // Each put splits the deleted range, so the log entry has three times the size of the batch.
        let mut batch = Batch::new();
        batch.delete_range(..);
        while batch.size_bytes() + 10_032 <= graven::MAX_WRITE_BYTES / 3 {
            batch.put(format!("{:<10000}", batch.len()), "");
        }
        if let Some(dir) = child_argument() {
            let no_checkpoints = graven::Options::new().member_options(|member| {
                member.checkpoints.dirty_bytes = 1 << 30;
                member.limits_files = false;
            });
            let store = no_checkpoints.open(dir)?;
            store.write(&batch)?;
            println!("\nwritten");
            return std::future::pending().await;
        }
        let mut cluster = Plan::of(1).prepare()?;
        let test = "library::directory::long::a_server_replays_the_largest_write_and_sends_it_to_a_new_peer";
        let mut child = Process::spawn(&mut child_command(test, cluster[0].data_dir()))?;
        child.wait_for_line("written")?;
        child.kill()?;

        cluster.start().await?;
        let is_empty_at_start =
            |line: &str| line.contains("opened data directory") && line.ends_with(r#""revision":1}"#);
        assert!(cluster[0].log().lines().any(is_empty_at_start), "the write was not only in the log");
        publish_peer_url(&cluster[0]).await?;
        let new = cluster.join(server_binary(), Role::Learner).await?;
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        eventually("the learner has applied the write", async || {
            let count = cluster[new].client().kv().range(all.clone()).await?.into_inner().count;
            ensure!(count as usize == batch.len() - 1, "it has {count} keys");
            Ok(())
        })
        .await?;
        cluster.close();
        Ok(())
    }
}
