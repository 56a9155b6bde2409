//! A member says that it is Graven and which version, but not in output that must stay as etcdctl's.

use harness::test_support::{Server, binary, http, memory_dir};

use super::run;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn the_metrics_have_the_version() {
    let server = Server::start(&[]).expect("the member starts");
    let metrics = http::get(server.endpoint(), "/metrics").expect("a response").body;
    let series = metrics.lines().find(|line| line.starts_with("graven_build_info{")).expect("the metric");
    assert!(series.ends_with(&format!("version=\"{VERSION}\"}} 1")), "{series}");
}

#[test]
fn endpoint_status_has_the_version_unless_it_is_called_as_etcdctl() {
    let server = Server::start(&[]).expect("the member starts");
    let dir = memory_dir();
    let (gravenctl, etcdctl) = (binary("gravenctl"), dir.path().join("etcdctl"));
    std::os::unix::fs::symlink(&gravenctl, &etcdctl).expect("a link");
    let status = |program, format| {
        let (stdout, stderr, code) = run(program, &server, &["endpoint", "status", "-w", format], b"");
        assert_eq!((stderr.as_str(), code), ("", 0));
        String::from_utf8(stdout).expect("UTF-8")
    };
    for (format, expected) in [
        ("table", format!(" Graven {VERSION} \u{2502}\n")),
        ("json", format!("}},\"GravenVersion\":\"{VERSION}\"}}]\n")),
        ("fields", format!("\n\"GravenVersion\" : \"{VERSION}\"\n")),
    ] {
        let (own, as_etcdctl) = (status(&gravenctl, format), status(&etcdctl, format));
        assert!(own.contains(&expected), "{own}");
        assert!(!as_etcdctl.contains("Graven") && !as_etcdctl.contains("SERVER"), "{as_etcdctl}");
    }
    assert_eq!(status(&gravenctl, "simple").split(", ").count(), 16, "a pipe gets etcdctl's fields");
}
