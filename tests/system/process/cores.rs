//! `--cores` and `GOMAXPROCS`.

use std::fs;
use std::process::Command;

use harness::test_support::{Port, Process, TestCommand, http, member_command, memory_dir, server_binary};
use serde_json::{Value, json};

use super::loops::loop_threads;

fn machine_cores() -> usize {
    base::threads::current_cores().get()
}

/// Starts a member and writes to it. Returns the log line in which its parts report their threads.
fn threads(flags: &[&str], variables: &[(&str, &str)]) -> Value {
    let dir = memory_dir();
    let mut command = member_command(&dir.path().join("data"));
    command.args(flags).env_remove("GOMAXPROCS").envs(variables.iter().copied());
    let mut member = Process::start(command);
    let [settings, threads] = ["starting an etcd server", "configured threads"]
        .map(|text| serde_json::from_str::<Value>(&member.line(text)).unwrap());
    assert_eq!(settings["max-cpu-set"], threads["cores"]);
    assert_eq!(settings["max-cpu-available"], machine_cores());
    let response = http::call(member.address(), "POST", "/v3/kv/put", &[], r#"{"key":"aw=="}"#).unwrap();
    assert_eq!(response.status, 200, "{}", response.body);
    threads
}

#[test]
fn each_part_of_a_member_gets_the_count() {
    let fields = ["write-mode", "loops", "compression-threads", "password-threads"];
    for (flags, expected) in [
        (&["--cores=1"][..], json!(["few-cores", 1, 1, 1])),
        (&["--cores=3", "--loops=9"], json!(["few-cores", 9, 1, 1])),
        (&["--cores=4"], json!(["many-cores", 4, 2, 2])),
        (&["--cores=12", "--loops=1"], json!(["many-cores", 1, 4, 6])),
    ] {
        let line = threads(flags, &[]);
        assert_eq!(json!(fields.map(|name| &line[name])), expected, "{line}");
    }
}

#[test]
fn the_flag_overrides_gomaxprocs_which_overrides_the_machine() {
    let five = ("GOMAXPROCS", "5");
    assert_eq!(threads(&["--cores=7"], &[five])["cores"], 7);
    assert_eq!(threads(&[], &[five, ("ETCD_CORES", "3")])["cores"], 3);
    assert_eq!(threads(&[], &[five])["cores"], 5);
    assert_eq!(threads(&[], &[("GOMAXPROCS", "-5")])["cores"], machine_cores());
    assert_eq!(threads(&[], &[])["cores"], machine_cores());
}

#[test]
fn gomaxprocs_holds_beside_a_config_file_without_the_key() {
    for (key, expected) in [("", 5), ("cores: 7\n", 7)] {
        let dir = memory_dir();
        let (file, data) = (dir.path().join("graven.yml"), dir.path().join("data"));
        let urls = "listen-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0";
        let text = format!("data-dir: {}\n{urls}\nelection-timeout: 15000\n{key}", data.display());
        fs::write(&file, text).unwrap();
        let flags = ["--config-file", file.to_str().unwrap()];
        assert_eq!(threads(&flags, &[("GOMAXPROCS", "5")])["cores"], expected);
    }
}

#[test]
fn a_huge_count_is_lowered() {
    let max = machine_cores().max(256);
    assert_eq!(threads(&["--cores=18446744073709551615"], &[])["cores"], max);
    assert_eq!(threads(&[], &[("GOMAXPROCS", "2147483647")])["cores"], max);
}

#[test]
fn a_count_that_is_not_positive_is_rejected_with_the_name_of_the_flag() {
    for value in ["0", "-1", "", "1.5", "many", "18446744073709551616"] {
        let dir = memory_dir();
        let mut command = member_command(dir.path());
        command.arg(format!("--cores={value}"));
        let mut member = Process::start(command);
        member.line(if value == "0" { "--cores must be >0" } else { "for flag -cores" });
        assert!([1, 2].contains(&member.exit_code()), "{}", member.log());
    }
}

#[test]
fn the_grpc_proxy_has_gomaxprocs_loops() {
    let upstream = Port::reserve().unwrap();
    for count in [1, 5] {
        let mut command = Command::for_test(server_binary());
        command.args(["grpc-proxy", "start", "--listen-addr=127.0.0.1:0"]);
        command.arg(format!("--endpoints={}", upstream.address())).env("GOMAXPROCS", count.to_string());
        let mut proxy = Process::start(command);
        proxy.line("started gRPC proxy");
        assert_eq!(loop_threads(proxy.pid()), count);
    }
}
