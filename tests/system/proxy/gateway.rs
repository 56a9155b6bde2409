//! The TCP gateway.

use std::os::unix::process::ExitStatusExt;

use anyhow::Result;
use cluster_tests::Client;
use harness::test_support::{Proxy, Server, wait_until};

use super::start;

/// Two clusters of one member, whose key `name` tells them apart.
async fn servers() -> Result<[Server; 2]> {
    let servers = [Server::start(&[])?, Server::start(&[])?];
    for (server, name) in servers.iter().zip(["a", "b"]) {
        Client::at(server.endpoint().parse()?).put("name", name).await?;
    }
    Ok(servers)
}

/// The servers that four new connections reach, sorted.
async fn reached(gateway: &Proxy) -> Result<String> {
    let mut names = Vec::new();
    for _ in 0..4 {
        names.extend(Client::at(gateway.address()).get("name").await?);
    }
    names.sort();
    Ok(names.concat())
}

#[tokio::test]
async fn connections_go_to_the_active_endpoints_in_turn() -> Result<()> {
    let [mut a, b] = servers().await?;
    let endpoints = format!("http://{},{}", a.endpoint(), b.endpoint());
    let gateway = start("gateway", &endpoints, &["--retry-delay=100ms"]);
    let slow_retry = start("gateway", &a.endpoint(), &["--retry-delay=1h"]);
    assert!(gateway.log().contains(&format!(r#""endpoints":["{}","{}"]"#, a.endpoint(), b.endpoint())));
    assert_eq!(reached(&gateway).await?, "aabb");

    a.kill()?;
    assert_eq!(reached(&gateway).await?, "bbbb");
    assert!(gateway.log().contains("deactivated endpoint") && reached(&slow_retry).await.is_err());
    a.restart()?;
    wait_until("the endpoint is active", || gateway.log().contains(r#""msg":"activated""#));
    assert_eq!(reached(&gateway).await?, "aabb");
    // With no other endpoint, an inactive one is tried at once.
    assert_eq!(reached(&slow_retry).await?, "aaaa");
    assert_eq!(gateway.terminate()?.signal(), Some(15));
    Ok(())
}

#[tokio::test]
async fn srv_records_give_the_endpoints_and_their_priority() -> Result<()> {
    let [a, b] = servers().await?;
    let port = |server: &Server| server.endpoint().parse::<std::net::SocketAddr>().unwrap().port();
    let name = "_etcd-client-east._tcp.cluster.example";
    let dns = net::discovery::testing::name_server(&[
        (name, 2, port(&a), "127.0.0.1"),
        (name, 1, port(&b), "127.0.0.1"),
    ]);
    let resolver = format!("--discovery-srv-resolver={dns}");
    let flags =
        [&*resolver, "--discovery-srv=cluster.example.", "--discovery-srv-name=east", "--insecure-discovery"];
    let gateway = start("gateway", "", &flags);
    assert_eq!(reached(&gateway).await?, "bbbb");
    b.kill()?;
    assert_eq!(reached(&gateway).await?, "aaaa");
    Ok(())
}
