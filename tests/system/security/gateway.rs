//! How the JSON gateway identifies a client that has a certificate.

use std::path::Path;
use std::sync::Arc;

use api::etcdserverpb::AuthUserListRequest;
use harness::test_support::{Process, http, member_command, memory_dir};
use net::tls::testing::{TestCa, client_config};
use rustls::DEFAULT_VERSIONS;

use super::client::{Client, framed, https, tls_connect};

#[tokio::test]
async fn s13_the_token_identifies_the_client_or_else_its_certificate() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    // CVE-2018-16886: etcd's gateway authenticated its clients with the member's own certificate.
    ca.identity("root").write(dir.path(), "server");
    std::fs::write(dir.path().join("ca.crt"), ca.pem()).unwrap();
    let mut command = member_command(Path::new("data"));
    command.args(["--listen-client-urls=https://127.0.0.1:0", "--client-cert-auth", "--bcrypt-cost=4"]);
    command.args(["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=ca.crt"]);
    command.arg("--cors=https://console.example:8443").current_dir(dir.path());
    let mut member = Process::start(command);
    let address = member.address();
    let config = |name: &str| client_config(&[&ca], Some(&ca.identity(name)), DEFAULT_VERSIONS);
    let post = |name: &str, path: &str, headers: &[(&str, &str)], body: &str| {
        https(address, config(name), &http::request("POST", &format!("/v3/auth/{path}"), headers, body))
            .unwrap()
    };
    let login = |name: &str| format!(r#"{{"name":"{name}","password":"secret"}}"#);
    for (path, body) in [
        ("user/add", login("root").as_str()),
        ("user/add", &login("app")),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        assert_eq!(post("app", path, &[], body).status, 200, "{path}");
    }
    let [root, app] = ["root", "app"].map(|name| {
        let response: serde_json::Value =
            serde_json::from_str(&post("app", "authenticate", &[], &login(name)).body).unwrap();
        response["token"].as_str().unwrap().to_owned()
    });
    for (name, header, expected) in [
        ("root", None, "users"),
        ("app", None, "permission denied"),
        ("stranger", None, "user name not found"),
        ("", None, "user name is empty"),
        ("app", Some(("Authorization", root.as_str())), "users"),
        ("root", Some(("Authorization", &app)), "permission denied"),
        ("root", Some(("Authorization", "expired.1")), "invalid auth token"),
        ("root", Some(("Origin", "https://console.example:8443")), "users"),
        ("root", Some(("Origin", "https://elsewhere.example")), "--cors"),
    ] {
        let response = post(name, "user/list", header.as_slice(), "{}");
        assert!(response.body.contains(expected), "{name}, {header:?}: {response:?}");
    }

    // An external gateway relays its clients' calls with its own certificate.
    let relay = Client::over(tls_connect(address, Arc::new(config("root"))).await.unwrap()).await.unwrap();
    let list = async |headers| {
        relay.send("/etcdserverpb.Auth/UserList", headers, framed(&AuthUserListRequest {})).await
    };
    list(&[]).await.unwrap();
    assert!(list(&[("grpcgateway-accept", "*/*")]).await.unwrap_err().0.contains("user name is empty"));
}
