//! With authentication on: who sees which names, and what works without a quorum.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, MemberAddRequest};
use cluster_tests::{Client, Cluster, Plan, eventually};
use harness::test_support::http;

use super::{doctor, expect_first, hammer};

/// Adds root and alice, whose passwords are their names. Returns root's client of member 0.
pub(super) async fn enable_authentication(cluster: &Cluster) -> Result<Client> {
    let client = cluster[0].client();
    eventually("authentication is enabled", async || {
        // A step fails if an earlier attempt has completed it.
        for name in ["root", "alice"] {
            let user = AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
            _ = client.auth().user_add(user).await;
        }
        _ = client
            .auth()
            .user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
            .await;
        _ = client.auth().auth_enable(AuthEnableRequest {}).await;
        client.login("alice", "alice").await?;
        client.login("root", "root").await
    })
    .await
}

#[tokio::test]
async fn the_peer_port_tells_names_only_to_root() -> Result<()> {
    let cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).start().await?;
    let root = enable_authentication(&cluster).await?;
    let alice = cluster[0].client().login("alice", "alice").await?;
    let address = cluster[0].peer_url().replace("http://", "");
    let names = |token: &str| -> Result<[bool; 2]> {
        let mut connection = http::Connection::open(&address)?;
        connection.send(http::request("GET", "/graven/facts", &[("Authorization", token)], ""))?;
        let head = connection.read_head()?;
        ensure!(head.status == 200, "status {}", head.status);
        let body = connection.read_body(&head)?;
        Ok(["/salaries/", "root at"].map(|name| String::from_utf8_lossy(&body).contains(name)))
    };
    for token in ["", "forged.1", alice.token().context("no token")?] {
        let while_root_sees_them = async || {
            root.put("/salaries/march", "1").await?;
            let for_root = names(root.token().context("no token")?)?;
            ensure!(for_root == [true; 2], "root sees {for_root:?}");
            names(token)
        };
        assert_eq!(eventually("the facts have names", while_root_sees_them).await?, [false; 2], "{token:?}");
    }
    Ok(())
}

#[tokio::test]
async fn roots_token_does_not_go_to_a_peer_that_is_not_connected() -> Result<()> {
    let cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).start().await?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let learner =
        MemberAddRequest { peer_urls: vec![format!("http://{}", listener.local_addr()?)], is_learner: true };
    cluster[0].client().cluster().member_add(learner).await?;
    // It closes each connection without a response.
    let request_for_facts = std::thread::spawn(move || {
        let head = |stream| {
            let lines = BufReader::new(stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).collect::<String>()
        };
        listener.incoming().flatten().map(head).find(|head| head.contains("/graven/facts"))
    });
    let root = enable_authentication(&cluster).await?;
    let token = root.token().context("no token")?;
    eventually("the member asks the learner", async || {
        doctor(&cluster, &[0], &[&format!("--auth-jwt-token={token}"), "--sample=0"]).await?;
        ensure!(request_for_facts.is_finished());
        Ok(())
    })
    .await?;
    let head = request_for_facts.join().unwrap().context("no request")?;
    assert!(!head.contains(token), "{head}");
    Ok(())
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn only_root_sees_clients_and_prefixes() -> Result<()> {
        let cluster = Plan::of(3).flags(&["--bcrypt-cost=4"]).start().await?;
        hammer(&enable_authentication(&cluster).await?).await?;
        expect_first(
            &cluster,
            &[1],
            &["--user=root:root"],
            "hammering-reader",
            &["root at 127.0.0.1", "/pods"],
        )
        .await?;
        expect_first(&cluster, &[1], &["--user=alice:alice"], "hammering-reader", &["A client reads"])
            .await?;

        // The member itself hides them, also in the facts. In base64, "/po" is "L3Bv".
        for (user, sees_names) in [("root", true), ("alice", false)] {
            let client = eventually("a login", async || cluster[1].client().login(user, user).await).await?;
            let token = client.token().context("no token")?.to_owned();
            let body = eventually("the member names the reader", async || {
                let (endpoint, token) = (cluster[1].endpoint(), token.clone());
                let call = move || {
                    http::call(
                        endpoint,
                        "POST",
                        "/v3/graven/doctor/diagnose",
                        &[("Authorization", &token)],
                        "{}",
                    )
                };
                let body = tokio::task::spawn_blocking(call).await??.body;
                ensure!(body.contains("hammering-reader"), "{body}");
                Ok(body)
            })
            .await?;
            assert_eq!(
                ["root at", "/pods", "L3Bv"].map(|name| body.contains(name)),
                [sees_names; 3],
                "{body}"
            );
        }
        // A login needs a leader.
        eventually("a wrong password is rejected", async || {
            let output = doctor(&cluster, &[1], &["--user=alice:wrong", "--command-timeout=2m"]).await?;
            ensure!(output.code == 3 && output.stderr.contains("authentication failed"), "{output:?}");
            Ok(())
        })
        .await
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn without_a_quorum_a_token_shows_everything_and_a_password_the_metrics() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().flags(&["--bcrypt-cost=4"]).start().await?;
        let token = format!(
            "--auth-jwt-token={}",
            enable_authentication(&cluster).await?.token().context("no token")?
        );
        eventually("an anonymous caller gets no verdict", async || {
            let output = doctor(&cluster, &[0, 1, 2], &["--sample=0"]).await?;
            ensure!(output.code == 3 && output.stdout.contains("NOTE metrics-only"), "{output:?}");
            Ok(())
        })
        .await?;
        cluster[1..].iter_mut().try_for_each(|member| member.kill())?;
        expect_first(&cluster, &[0], &[&token], "no-quorum", &["reconnect m1, m2"]).await?;
        let flags = ["--user=root:root", "--sample=0", "--command-timeout=2s"];
        let report = expect_first(&cluster, &[0], &flags, "no-quorum", &["1 of 3 voters"]).await?;
        assert!(report["findings"].to_string().contains("the login"), "{report:#}");
        Ok(())
    }
}
