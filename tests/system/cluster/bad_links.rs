//! Clients behind a link that is slow, and silent for a while. The links between peers are in the simulator.

mod timed {
    use std::fs;
    use std::process::Command;
    use std::time::Duration;

    use anyhow::{Context, Result, ensure};
    use api::etcdserverpb::watch_request::RequestUnion;
    use api::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
    use cluster_tests::{CLIENTS, Client, Plan, eventually};
    use harness::test_support::{Process, TestCommand, binary, incompressible};
    use tonic::codegen::tokio_stream::{self, StreamExt as _};

    const PUTS: usize = 64;
    const VALUE_BYTES: usize = 64 << 10;
    /// Longer than the interval and the timeout of `gravenctl`'s pings in other commands.
    const SILENCE: Duration = Duration::from_secs(19);

    async fn put_values(client: &Client) -> Result<()> {
        for n in 0..PUTS {
            let (key, value) = (format!("key/{n}").into(), incompressible(VALUE_BYTES).into());
            client.kv().put(PutRequest { key, value, ..Default::default() }).await?;
        }
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_watch_and_a_snapshot_outlast_the_silence() -> Result<()> {
        let cluster = Plan::of(1).proxied().start().await?;
        let (client, network) = (cluster[0].client(), cluster.network());
        put_values(&client).await?;
        network.limit_rate(1 << 20);
        let address = network.proxy_for_clients(cluster[0].endpoint().parse()?)?;

        let (key, range_end) = ("key/".into(), "key0".into());
        let create = WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let mut responses = Client::at(address).watch().watch(requests).await?.into_inner();
        let dir = tempfile::tempdir()?;
        let save = |name: &str, flags: &[&str]| {
            let mut command = Command::for_test(binary("gravenctl"));
            command.arg(format!("--endpoints={address}")).args(["snapshot", "save"]);
            Process::spawn(command.arg(dir.path().join(name)).args(flags))
        };
        let (saved, timed_out) = (save("a", &[])?, save("b", &["--keepalive-timeout=6s"])?);
        eventually("both snapshots have begun to arrive", async || {
            let has_data = |name| fs::metadata(dir.path().join(name)).is_ok_and(|file| file.len() > 0);
            ensure!(has_data("a.part") && has_data("b.part"));
            Ok(())
        })
        .await?;

        network.isolate(&[CLIENTS]);
        put_values(&client).await?;
        tokio::time::sleep(SILENCE).await;
        network.heal();

        let mut revisions = Vec::new();
        while revisions.len() < 2 * PUTS {
            let response = responses.message().await?.context("the watch has ended")?;
            ensure!(!response.canceled, "{}", response.cancel_reason);
            revisions.extend(response.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)));
        }
        assert!(revisions.iter().copied().eq((2..).take(2 * PUTS)), "{revisions:?}");
        assert!(saved.wait()?.success(), "{}", saved.log());
        assert!(fs::metadata(dir.path().join("a"))?.len() > (PUTS * VALUE_BYTES) as u64);
        assert!(!timed_out.wait()?.success() && !dir.path().join("b").exists(), "{}", timed_out.log());
        Ok(())
    }
}
