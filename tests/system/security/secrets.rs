//! Gives a member known secrets, and searches for them in everything that it writes.

use std::fs;
use std::path::Path;
use std::process::Command;

use api::etcdserverpb::{AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest};
use harness::test_support::{
    Process, Server, Signal, TestCommand, address_in, binary, member_command, memory_dir,
};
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

/// Returns the exit code and stderr.
fn run(program: &Path, words: &str) -> (i32, String) {
    let output = Command::for_test(program).args(words.split(' ')).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn defrag_names_an_old_copy_and_succeeds_only_as_etcdctl() {
    let (server, dir) = (Server::start(&[]).unwrap(), memory_dir());
    let (ctl, etcdctl) = (binary("gravenctl"), dir.path().join("etcdctl"));
    std::os::unix::fs::symlink(&ctl, &etcdctl).unwrap();
    let defrag = format!("defrag --command-timeout 10m --endpoints {}", server.endpoint());
    let copy = server.data_dir().join("member/replaced");
    fs::create_dir_all(copy.join("1-etcd")).unwrap();

    let (code, stderr) = run(&ctl, &defrag);
    assert!(code == 7 && stderr.contains(copy.to_str().unwrap()), "{code}: {stderr}");
    assert_eq!(run(&etcdctl, &defrag), (0, String::new()));
    fs::remove_dir_all(&copy).unwrap();
    assert_eq!(run(&ctl, &defrag), (0, String::new()));
}

#[test]
fn offline_defrag_finds_a_separate_log_but_not_for_a_copy() {
    const SECRET: &str = "planted-value";
    let dir = memory_dir();
    let (log, copy) = (dir.path().join("log"), dir.path().join("copy"));
    // The member must not erase by itself.
    let server =
        Server::start(&[&format!("--wal-dir={}", log.display()), "--auto-defragment=false"]).unwrap();
    for words in [&format!("put key {SECRET}"), "put key new", "compact 3"] {
        let words = format!("{words} --command-timeout 10m --endpoints {}", server.endpoint());
        assert_eq!(run(&binary("gravenctl"), &words).0, 0);
    }
    server.terminate().unwrap();
    assert!(Command::new("cp").arg("-a").args([&server.data_dir(), &copy]).status().unwrap().success());

    let defrag = |dir: &Path, flags: &str| {
        run(&binary("gravenutl"), &format!("defrag --data-dir {}{flags}", dir.display()))
    };
    for (flags, expected) in [(String::new(), 7), (format!(" --wal-dir {}", log.display()), 1)] {
        let (code, stderr) = defrag(&copy, &flags);
        assert!(code == expected && stderr.contains("--wal-dir"), "{code}: {stderr}");
    }
    assert!(!leaks(&log, &[SECRET]).is_empty());
    assert_eq!(defrag(&server.data_dir(), "").0, 0);
    assert_eq!([leaks(&log, &[SECRET]), leaks(&server.data_dir(), &[SECRET])].concat(), [""; 0]);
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
