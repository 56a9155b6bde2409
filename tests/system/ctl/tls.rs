//! `gravenctl` against a member with TLS.

use std::path::Path;
use std::process::{Command, Stdio};

use harness::test_support::{Process, TestCommand, binary, member_command, memory_dir};
use net::tls::testing::TestCa;

/// Starts a member that serves only TLS. Returns it with its HOST:PORT.
fn start(dir: &Path, flags: &[&str]) -> (Process, String) {
    let mut command = member_command(Path::new("data"));
    command.args(["--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1"]);
    command.args(flags).current_dir(dir);
    let mut member = Process::start(command);
    let address = member.address().to_string();
    (member, address)
}

/// Expects a command to fail with `error`. gravenctl retries until its timeout, which therefore starts short, and grows
/// while no handshake has finished in time.
fn fails_with(dir: &Path, words: &[&str], error: &str) {
    let mut stderr = String::new();
    let is_reported = ["500ms", "5s", "60s"].iter().any(|timeout| {
        let code;
        (_, stderr, code) = run(dir, &[words, &["--command-timeout", timeout]].concat());
        assert_ne!(code, 0, "{words:?}");
        stderr.contains(error)
    });
    assert!(is_reported, "{words:?}: {stderr}");
}

/// stdout, stderr, exit code.
fn run(dir: &Path, words: &[&str]) -> (String, String, i32) {
    let mut command = Command::for_test(binary("gravenctl"));
    let output =
        command.env_reset().current_dir(dir).args(super::TIMEOUTS).args(words).stdin(Stdio::null()).output();
    let output = output.expect("gravenctl starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap_or(-1))
}

/// Writes two CAs, and a server and a client certificate that the first has signed.
fn certificates(dir: &Path) {
    let (ours, others) = (TestCa::new(), TestCa::new());
    std::fs::write(dir.join("ours.pem"), ours.pem()).expect("a file");
    std::fs::write(dir.join("others.pem"), others.pem()).expect("a file");
    for name in ["server", "client"] {
        ours.identity(name).write(dir, name);
    }
}

/// Otherwise the holder of any certificate from a trusted CA could impersonate the server.
#[test]
fn s11_the_server_certificate_must_match_the_endpoint() {
    let dir = memory_dir();
    let (dir, ca) = (dir.path(), TestCa::new());
    std::fs::write(dir.join("ours.pem"), ca.pem()).expect("a file");
    ca.identity_at("server", &["elsewhere.example", "127.0.0.9"]).write(dir, "server");
    let (_member, address) = start(dir, &["--cert-file", "server.crt", "--key-file", "server.key"]);
    let endpoint = format!("https://{address}");
    let put = ["--endpoints", &endpoint, "--cacert", "ours.pem", "put", "a", "1"];
    fails_with(dir, &put, "x509: certificate is valid for 127.0.0.9, not 127.0.0.1");
    let (stdout, stderr, code) = run(dir, &[&put[..], &["--insecure-skip-tls-verify"]].concat());
    assert_eq!((stdout.as_str(), code), ("OK\n", 0), "{stderr}");
}

/// Like etcdctl, gravenctl trusts an `--auto-tls` certificate that is given as the CA.
#[test]
fn trusts_an_auto_tls_certificate_given_as_the_ca() {
    let dir = memory_dir();
    let (_member, address) = start(dir.path(), &["--auto-tls"]);
    for trust in [&["--cacert", "data/fixtures/client/cert.pem"][..], &["--insecure-skip-tls-verify"]] {
        let words = [&["--endpoints", &address, "put", "a", "1"][..], trust].concat();
        let (stdout, stderr, code) = run(dir.path(), &words);
        assert_eq!((stdout.as_str(), code), ("OK\n", 0), "{trust:?}: {stderr}");
    }
}

/// A slower machine only makes fewer attempts.
#[test]
fn backs_off_when_the_member_rejects_its_handshake() {
    let dir = memory_dir();
    certificates(dir.path());
    let flags = ["--cert-file", "server.crt", "--key-file", "server.key", "--trusted-ca-file", "ours.pem"];
    let (member, address) = start(dir.path(), &flags);
    let put = ["--endpoints", &address, "--cacert", "ours.pem", "--command-timeout=2s", "put", "a", "1"];
    assert_eq!(run(dir.path(), &put).2, 1);
    let attempts = member.log().matches("rejected connection").count();
    assert!(attempts <= 8, "{attempts} attempts");
}

#[test]
fn a_limit_applies_to_the_name_in_a_certificate() {
    let dir = memory_dir();
    certificates(dir.path());
    let flags = [
        "--cert-file=server.crt",
        "--key-file=server.key",
        "--trusted-ca-file=ours.pem",
        "--client-cert-auth",
    ];
    let (_member, address) = start(dir.path(), &flags);
    let run_as = |name: &str, line: &str| {
        let line = format!(
            "--endpoints=https://{address} --cacert=ours.pem --cert={name}.crt --key={name}.key {line}"
        );
        run(dir.path(), &line.split(' ').collect::<Vec<_>>())
    };
    assert_eq!(run_as("client", "limit set --client client --writes 0").2, 0);
    assert!(run_as("client", "put k v").1.contains(r#"client "client" is limited"#));
    assert_eq!(run_as("server", "put k v").2, 0);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn both_sides_verify_certificates() {
        let dir = memory_dir();
        let dir = dir.path();
        certificates(dir);
        let flags =
            ["--cert-file", "server.crt", "--key-file", "server.key", "--trusted-ca-file", "ours.pem"];
        let (_member, address) = start(dir, &[&flags[..], &["--client-cert-auth"]].concat());
        let endpoint = format!("https://{address}");
        let run = |words: &[&str]| run(dir, &[&["--endpoints", &endpoint][..], words].concat());

        let known = ["--cacert", "ours.pem", "--cert", "client.crt", "--key", "client.key"];
        let (stdout, stderr, code) = run(&[&known[..], &["put", "a", "1"]].concat());
        assert_eq!((stdout.as_str(), code), ("OK\n", 0), "{stderr}");
        let check = ["check", "datascale", "--load", "s"];
        let (stdout, stderr, code) = run(&[&known[..], &check].concat());
        assert!(code == 0 && stdout.contains("PASS: Approximate system memory used"), "{stdout}{stderr}");

        for (words, error) in [
            (&["--cacert", "others.pem"][..], "x509: certificate signed by unknown authority"),
            (&["--cacert", "ours.pem"], "remote error: tls: certificate required"),
            (&["--cacert", "ours.pem", "--cert", "client.crt"], "KeyFile and CertFile must both be present"),
        ] {
            // A put is retried only if no server can have received it, which is the case here.
            fails_with(dir, &[words, &["--endpoints", &endpoint, "put", "a", "2"]].concat(), error);
        }
        assert_eq!(run(&[&known[..], &["get", "a"]].concat()).0, "a\n1\n");
    }
}
