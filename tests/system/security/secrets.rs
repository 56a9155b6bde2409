//! Gives a member known secrets, and searches for them in everything that it writes.

use std::fs;
use std::path::Path;

use api::etcdserverpb::{AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest};
use harness::test_support::{Process, Signal, address_in, member_command, memory_dir};
use net::tls::testing::{TestCa, client_config};

use super::client::{Client, framed, tls_connect};

/// The files below a directory that contain one of the secrets.
fn leaks(dir: &Path, secrets: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(leaks(&path, secrets));
            continue;
        }
        let bytes = fs::read(&path).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let is_present = |secret: &&&str| text.contains(**secret);
        found.extend(
            secrets.iter().filter(is_present).map(|secret| format!("{secret} in {}", path.display())),
        );
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s22_secrets_reach_neither_log_nor_disk() {
    const PASSWORD: &str = "planted-password";
    const TOKEN: &str = "planted-token";
    const VALUE: &str = "planted-value";
    let (dir, ca) = (memory_dir(), TestCa::new());
    let identity = ca.identity("server");
    identity.write(dir.path(), "server");
    let mut command = member_command(&dir.path().join("data"));
    command
        .args(["--listen-client-urls", "https://127.0.0.1:0", "--log-level", "debug"])
        .args(["--wal-segment-bytes", "4194304"])
        // Every request counts as slow, so every request is logged.
        .args(["--warning-apply-duration", "1ns", "--warning-unary-request-duration", "1ns"])
        .arg("--cert-file")
        .arg(dir.path().join("server.crt"))
        .arg("--key-file")
        .arg(dir.path().join("server.key"))
        // Container images and tools for etcd set such variables.
        .env("ETCD_APP_PASSWORD", PASSWORD);
    let mut member = Process::start(command);
    let address = address_in(&member.line("serving client traffic securely"));
    let trusting = client_config(&[&ca], None, rustls::DEFAULT_VERSIONS);
    let client = Client::over(tls_connect(address, trusting.into()).await.unwrap()).await.unwrap();

    let (name, password) = ("root".to_owned(), PASSWORD.to_owned());
    let add = AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    let change = AuthUserChangePasswordRequest {
        name: name.clone(),
        password: password.clone(),
        ..Default::default()
    };
    let headers = [("token", TOKEN), ("authorization", TOKEN)];
    for (method, message) in [
        ("UserAdd", framed(&add)),
        ("Authenticate", framed(&AuthenticateRequest { name, password })),
        ("UserChangePassword", framed(&change)),
    ] {
        // The member must not log these secrets, whether it accepts or rejects the request.
        let _ = client.send(&format!("/etcdserverpb.Auth/{method}"), &headers, message).await;
    }
    client.put("k", VALUE).await.unwrap();
    // The put is logged with the size of its value.
    member.line("value_size");
    member.signal(Signal::TERM).unwrap();
    member.exit_code();

    let of_key: Vec<&str> = identity.key.lines().filter(|line| !line.starts_with("--")).collect();
    for secret in of_key.iter().chain(&[PASSWORD, TOKEN, VALUE]) {
        assert!(!member.log().contains(secret), "{secret} is in the log:\n{}", member.log());
    }
    let secrets = [&of_key[..], &[PASSWORD, TOKEN]].concat();
    assert_eq!(leaks(&dir.path().join("data"), &secrets), [] as [String; 0]);
    // The search does find a text that is stored.
    assert!(!leaks(&dir.path().join("data"), &[VALUE]).is_empty());
}

#[test]
fn s22_the_root_password_reaches_neither_log_nor_disk() {
    const PASSWORD: &str = "planted-password";
    let dir = memory_dir();
    let mut command = member_command(&dir.path().join("data"));
    command
        .args(["--log-level", "debug", "--wal-segment-bytes", "4194304", "--bcrypt-cost", "4"])
        .args(["--warning-apply-duration", "1ns", "--compression=false"])
        .env("ETCD_ROOT_PASSWORD", PASSWORD);
    let mut member = Process::start(command);
    member.line("serving client traffic");
    member.signal(Signal::TERM).unwrap();
    member.exit_code();
    assert!(!member.log().contains(PASSWORD), "{}", member.log());
    assert_eq!(leaks(&dir.path().join("data"), &[PASSWORD]), [] as [String; 0]);
    assert!(member.log().contains("enabled authentication"), "{}", member.log());
}

/// The error for an invalid setting shows its value without the password.
#[test]
fn s22_errors_about_settings_hide_passwords() {
    const PASSWORD: &str = "planted-password";
    for (flag, url) in [
        ("--advertise-client-urls", "http://user:planted-password@127.0.0.1:1"),
        ("--listen-client-urls", "http://user:planted-password@127.0.0.1:0"),
        ("--listen-client-urls", "ftp://user:planted-password@127.0.0.1:0"),
        ("--initial-advertise-peer-urls", "http://user:planted-password@127.0.0.1:1/path"),
        ("--initial-cluster", "default=http://user:planted-password@127.0.0.1:1"),
    ] {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.args([flag, url]);
        let member = Process::start(command);
        assert_ne!(member.exit_code(), 0);
        assert!(member.log().contains("127.0.0.1"), "{flag} {url}: {}", member.log());
        assert!(!member.log().contains(PASSWORD), "{flag} {url}: {}", member.log());
    }
}
