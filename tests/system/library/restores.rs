//! The tools and the server treat a restore of the library's snapshot as the library does.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
    request_op, watch_request,
};
use cluster_tests::Client;
use graven::{Error, Options, Retention, Store};
use harness::test_support::{Server, TestCommand, binary, memory_dir, server_binary};
use tonic::codegen::tokio_stream::{self, StreamExt as _};

use super::contents::{Contents, key_values};
use super::deadlines::{check_tokens, put_tokens, two_days_ago};
use super::directory::fill;

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn restore(file: &Path, dir: &Path, flags: &[&str]) -> Result<()> {
    let mut command = Command::for_test(binary("gravenutl"));
    let output =
        command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(dir).args(flags).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// The response after the one that confirms the watch.
async fn watch_from(client: &Client, start_revision: i64) -> Result<WatchResponse> {
    let create = WatchCreateRequest { key: "new".into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let mut responses =
        client.watch().watch(tokio_stream::once(request).chain(tokio_stream::pending())).await?.into_inner();
    ensure!(responses.message().await?.unwrap().created);
    Ok(responses.message().await?.unwrap())
}

/// The recovered data had the revision `saved`, and no write has followed it.
pub(crate) async fn check_lost_revisions(client: &Client, saved: i64) -> Result<()> {
    let restored = client.put("new", "").await? - 1;
    ensure!(restored > saved + 1000, "{restored} follows {saved}");
    for lost in [saved + 1, saved + 2, restored - 1] {
        let response = watch_from(client, lost).await?;
        assert_eq!((response.canceled, response.compact_revision), (true, restored));

        let range = RangeRequest { key: "new".into(), revision: lost, ..Default::default() };
        assert_eq!(client.kv().range(range.clone()).await.unwrap_err().message(), COMPACTED);
        let read = request_op::Request::RequestRange(range);
        let put = request_op::Request::RequestPut(PutRequest { key: "txn".into(), ..Default::default() });
        for requests in [vec![read.clone()], vec![put, read]] {
            let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
            let txn = TxnRequest { success, ..Default::default() };
            assert_eq!(client.kv().txn(txn).await.unwrap_err().message(), COMPACTED);
        }
    }
    for kept in [saved, restored] {
        assert_eq!(watch_from(client, kept).await?.events.len(), 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_server_reports_the_revisions_that_a_restore_has_lost() -> Result<()> {
    let top = memory_dir();
    let [source, file] = ["source", "snapshot"].map(|name| top.path().join(name));
    let store = Options::new().retention(Retention::All).open(source)?;
    fill(&store, "library")?;
    let written = Contents::of_store(&store)?;
    let saved = store.snapshot(&file)?;
    store.put("later", "is not in the snapshot")?;

    for is_by_tool in [false, true] {
        let server = Server::start_prepared(server_binary(), &[], |dir| {
            if is_by_tool { restore(&file, dir, &[]) } else { Ok(Store::restore(&file, dir)?.close()?) }
        })?;
        let client = Client::at(server.endpoint().parse()?);
        check_lost_revisions(&client, saved).await?;
        for (&revision, keys) in &written.history {
            let all =
                RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
            assert_eq!(client.kv().range(all).await?.into_inner().kvs, *keys);
        }

        // The lost revisions survive the server, its snapshot, and the restore of that.
        let [of_server, again] =
            ["of-server", "again"].map(|name| top.path().join(format!("{name}-{is_by_tool}")));
        let mut save = Command::for_test(binary("gravenctl"));
        let saving =
            save.args(["--endpoints", &server.endpoint(), "snapshot", "save"]).arg(&of_server).output()?;
        ensure!(saving.status.success(), "{saving:?}");
        restore(&of_server, &again, &[])?;
        server.kill()?;
        for dir in [server.data_dir(), again] {
            let store = Store::open(dir)?;
            ensure!(
                matches!(store.view_at(saved + 1), Err(Error::LostRevision { restored, .. }) if restored == saved)
            );
            assert_eq!(key_values(&store.view_at(saved)?)?, written.history[&saved]);
            assert!(store.leases()?.iter().map(|lease| lease.get()).eq(written.leases.keys().copied()));
        }
    }
    Ok(())
}

#[tokio::test]
async fn gravenutl_keeps_the_deadlines_of_a_snapshot_and_of_a_database() -> Result<()> {
    let top = memory_dir();
    let [source, file] = ["source", "snapshot"].map(|name| top.path().join(name));
    let store = two_days_ago().open(&source)?;
    put_tokens(&store)?;
    store.snapshot(&file)?;
    store.close()?;

    for (file, flags) in [(file, &[][..]), (base::files::database(&source), &["--skip-hash-check"])] {
        let server = Server::start_prepared(server_binary(), &[], |dir| restore(&file, dir, flags))?;
        check_tokens(&Client::at(server.endpoint().parse()?)).await?;
    }
    Ok(())
}

#[test]
fn no_two_restores_use_the_same_revisions() -> Result<()> {
    let top = memory_dir();
    let path = |name: &str| top.path().join(name);
    let store = Store::open(path("source"))?;
    store.put("without", "a lease")?;
    let mut last = store.snapshot(path("snapshot"))?;
    store.close()?;
    // The database has no sign of its writer, like a snapshot of 0.6.0.
    for (file, dir) in [("snapshot", "first"), ("snapshot", "second"), ("source/member/db", "third")] {
        restore(&path(file), &path(dir), &["--skip-hash-check"])?;
        let revision = Store::open(path(dir))?.revision()?;
        ensure!(std::mem::replace(&mut last, revision) + 1000 < revision, "{dir}");
    }
    Ok(())
}
