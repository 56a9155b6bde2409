//! Clients that are rejected, or that the member list sends to a wrong address.

use std::io::{Read, Write};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use cluster_tests::{Plan, eventually};
use harness::test_support::{MetricsPage, Port, TestCommand, binary};
use net::tls::testing::TestCa;

use super::access::enable_authentication;
use super::{expect_first, repeat};

#[tokio::test]
async fn expired_client_certificate() -> Result<()> {
    let (mut cluster, ca) = (Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?, TestCa::new());
    let (dir, port) = (cluster.dir().to_owned(), Port::reserve()?);
    std::fs::write(dir.join("ca.crt"), ca.pem())?;
    ca.identity("server").write(&dir, "server");
    let expiry = SystemTime::now() - Duration::from_hours(1);
    ca.identity_with("old", |params| params.not_after = expiry.into()).write(&dir, "old");
    for (flag, file) in [("cert", "server.crt"), ("key", "server.key"), ("trusted-ca", "ca.crt")] {
        cluster[0].set_flag(&format!("--{flag}-file={}", dir.join(file).display()));
    }
    let (plain, secure) = (cluster[0].client_url(), format!("https://{}", port.address()));
    cluster[0].set_flag(&format!("--listen-client-urls={plain},{secure}"));
    cluster.start().await?;
    enable_authentication(&cluster).await?;
    eventually("three handshakes fail", async || {
        let flags = ["--endpoints", &secure, "--cacert=ca.crt", "--cert=old.crt", "--key=old.key"];
        Command::for_test(binary("gravenctl"))
            .env_reset()
            .current_dir(&dir)
            .arg("doctor")
            .args(flags)
            .output()?;
        ensure!(MetricsPage::get(cluster[0].endpoint())?.sum(&["graven_failed_handshakes_total"]) >= 3.0);
        Ok(())
    })
    .await?;
    let texts = ["from 127.0.0.1", "certificate has expired"];
    expect_first(&cluster, &[0], &["--user=root:root"], "clients-rejected", &texts).await?;
    let report = expect_first(&cluster, &[0], &["--user=alice:alice"], "clients-rejected", &[]).await?;
    assert!(!texts.iter().any(|text| report["findings"].to_string().contains(text)), "{report:#}");
    Ok(())
}

#[tokio::test]
async fn client_without_permission() -> Result<()> {
    let cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).start().await?;
    let alice = enable_authentication(&cluster).await?.login("alice", "alice").await?;
    repeat(&alice, 20, async |client, _| client.put("/a/key", "value").await);
    let texts = ["Put requests were rejected with PermissionDenied", "alice at 127.0.0.1 under \"/a/\""];
    expect_first(&cluster, &[0], &["--user=root:root"], "requests-rejected", &texts).await?;
    let report = expect_first(&cluster, &[0], &["--user=alice:alice"], "requests-rejected", &[]).await?;
    assert!(!report["findings"].to_string().contains("alice"), "{report:#}");
    Ok(())
}

#[tokio::test]
async fn refusals_below_grpc() -> Result<()> {
    let cluster = Plan::of(1).flags(&["--max-concurrent-streams=20"]).start().await?;
    let exchange = |request: &[u8]| -> Result<()> {
        let mut socket = std::net::TcpStream::connect(cluster[0].endpoint())?;
        socket.write_all(request)?;
        // The member closes the connection, perhaps with a reset.
        _ = socket.read_to_end(&mut Vec::new());
        Ok(())
    };
    // SETTINGS, the HEADERS of 20 watches, and PINGs.
    let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    let head = b"\x83\x86\x01\x01a\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
    for stream in (1..40).step_by(2) {
        frames.extend([0, 0, head.len() as u8, 1, 4, 0, 0, 0, stream].iter().chain(head));
    }
    frames.extend(b"\0\0\x08\x06\0\0\0\0\0pingping".repeat(50));
    for _ in 0..10 {
        exchange(&frames)?;
        exchange(b"GET /v2/secret/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    }
    let found = super::report(&cluster, &[0], &crate::ctl::TIMEOUTS).await?.0["findings"].to_string();
    let texts = ["127.0.0.1 (too_many_pings)", "--max-concurrent-streams was reached", "starts with /v2)"];
    assert!(texts.iter().all(|text| found.contains(text)) && !found.contains("secret"), "{found}");
    Ok(())
}

/// The listener does what a member does at its limit of connections.
#[tokio::test]
async fn endpoint_that_closes_new_connections() -> Result<()> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let flag = format!("--endpoints={}", listener.local_addr()?);
    std::thread::spawn(move || listener.incoming().for_each(drop));
    eventually("doctor names the limit", async || {
        let output = Command::for_test(binary("gravenctl")).env_reset().args(["doctor", &flag]).output()?;
        ensure!(String::from_utf8_lossy(&output.stdout).contains("limit of open files"), "{output:?}");
        Ok(())
    })
    .await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn wrong_advertised_client_urls() -> Result<()> {
        let (mut cluster, unused) = (Plan::of(3).prepare()?, Port::reserve()?);
        let copied = cluster[0].client_url();
        cluster[1].set_flag(&format!("--advertise-client-urls={copied}"));
        cluster[2].set_flag(&format!("--advertise-client-urls=http://{}", unused.address()));
        cluster.start().await?;
        eventually("both URLs are reported", async || {
            let texts = ["m1: ", "leads to the member m0"];
            let report = expect_first(&cluster, &[0], &[], "wrong-client-url", &texts).await?;
            let findings = report["findings"].to_string();
            ensure!(
                findings.contains("m2: the advertised") && findings.contains("data-not-compared"),
                "{report:#}"
            );
            Ok(())
        })
        .await
    }
}
