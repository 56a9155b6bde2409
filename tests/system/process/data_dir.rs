//! `member/` is a member's whole state, as runbooks for etcd assume.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use harness::test_support::{Process, TestCommand, binary, member_command, memory_dir, server_binary};

fn gravenctl(address: SocketAddr, args: &[&str]) -> String {
    let mut command = Command::for_test(binary("gravenctl"));
    command.args([&format!("--endpoints={address}"), "--dial-timeout=60s", "--command-timeout=60s"]);
    let output = command.args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a member, checks that it has the keys of `steps` earlier starts, adds one and kills it. Returns its log.
fn next_step(data: &Path, steps: usize) -> String {
    let mut member = Process::start(member_command(data));
    let address = member.address();
    let keys = gravenctl(address, &["get", "step", "--prefix", "--keys-only"]);
    assert_eq!(keys.split_whitespace().count(), steps, "{keys}");
    gravenctl(address, &["put", &format!("step{steps}"), "done"]);
    member.kill().unwrap();
    member.log()
}

#[test]
fn the_member_directory_of_this_and_of_earlier_releases_can_be_moved() {
    let dir = memory_dir();
    let [first, second, third, fourth] = ["1", "2", "3", "4"].map(|name| dir.path().join(name));
    let move_member = |from: &Path, to: &Path| {
        fs::create_dir_all(to.join("lost+found")).unwrap();
        fs::rename(from.join("member"), to.join("member")).unwrap();
    };
    let as_earlier_release =
        |data: &Path| fs::rename(data.join("member/GRAVEN"), data.join("GRAVEN")).unwrap();
    fs::create_dir_all(first.join("member/wal")).unwrap();
    fs::write(first.join("note"), "m1").unwrap();
    let log = next_step(&first, 0);
    assert!(
        log.contains("found invalid file under data directory") && log.contains(r#""filename":"note""#),
        "{log}"
    );
    move_member(&first, &second);
    next_step(&second, 1);

    as_earlier_release(&second);
    assert!(next_step(&second, 2).contains("added the marker"));
    assert!(second.join("GRAVEN").exists(), "the earlier release needs it for a rollback");
    move_member(&second, &third);
    next_step(&third, 3);

    as_earlier_release(&third);
    move_member(&third, &fourth);
    next_step(&fourth, 4);
    // Only the earlier release's marker is left here.
    next_step(&third, 0);
}

#[test]
fn a_member_does_not_start_empty_beside_etcds_default_directory() {
    let dir = memory_dir();
    fs::create_dir_all(dir.path().join("m1.etcd/member/snap")).unwrap();
    fs::write(dir.path().join("m1.etcd/member/snap/db"), "bolt").unwrap();
    let mut command = Command::for_test(server_binary());
    command.args(member_command(Path::new("")).get_args()).arg("--name=m1").current_dir(dir.path());
    let member = Process::start(command);
    assert_eq!(member.exit_code(), 1);
    assert!(member.log().contains("gravenutl import --from m1.etcd"), "{}", member.log());
    assert!(!dir.path().join("m1.graven").exists());
}

#[test]
fn a_restored_database_does_not_take_the_log_from_before() {
    let dir = memory_dir();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, wal_dir) = (path("data"), format!("--wal-dir={}", path("log")));
    let start = || {
        let mut command = member_command(Path::new(&data));
        command.arg(&wal_dir);
        Process::start(command)
    };
    let mut member = start();
    let address = member.address();
    gravenctl(address, &["put", "key", "saved"]);
    gravenctl(address, &["snapshot", "save", &path("snapshot")]);
    gravenctl(address, &["del", "key"]);
    member.kill().unwrap();
    fs::remove_dir_all(&data).unwrap();
    let gravenutl = |args: &[&str]| Command::for_test(binary("gravenutl")).args(args).output().unwrap();
    assert!(gravenutl(&["snapshot", "restore", &path("snapshot"), "--data-dir", &data]).status.success());

    let member = start();
    assert_eq!(member.exit_code(), 1);
    let checked = String::from_utf8(gravenutl(&["check", &data, &wal_dir]).stdout).unwrap();
    for text in [member.log(), checked] {
        assert!(text.contains("was restored, but the log in"), "{text}");
    }
    next_step(Path::new(&data), 0);
}

#[test]
fn a_member_does_not_start_empty_inside_etcds_member_directory() {
    let dir = memory_dir();
    std::fs::create_dir(dir.path().join("snap")).unwrap();
    std::fs::write(dir.path().join("snap/db"), "etcd's").unwrap();
    let mut command = std::process::Command::for_test(harness::test_support::server_binary());
    command.args(
        ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"]
            .map(|flag| format!("{flag}=http://127.0.0.1:0")),
    );
    let process = Process::spawn(command.arg("--data-dir").arg(dir.path())).unwrap();
    assert_eq!(process.wait().unwrap().code(), Some(1));
    assert!(process.log().contains("give its parent as the data directory"), "{}", process.log());
    assert!(!dir.path().join("member").exists());
}
