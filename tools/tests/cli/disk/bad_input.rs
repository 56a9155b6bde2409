//! Invalid input gives exit code 2 and a one-line error with advice, and writes nothing.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use harness::test_support::TestCommand;
use tempfile::TempDir;

use super::{assert_rejected, disk, entries, quick};
use crate::reserve_port;

#[test]
fn rejects_a_path_that_is_not_a_directory() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "content").unwrap();
    assert_rejected(&quick(&file, &[]), "is not a directory: give one");
    assert_rejected(&quick(&dir.path().join("absent"), &[]), "(os error 2): give an existing directory");
    assert_eq!(entries(dir.path()), ["file"], "the directory is unchanged");
}

#[test]
fn rejects_contradictory_and_unknown_arguments() {
    let dir = TempDir::new().unwrap();
    let cases: [(&[&str], &str); 12] = [
        (&["--p99", "-3ms"], "give a duration greater than zero"),
        (&["--p999", "0s"], "give a duration greater than zero"),
        (
            &["--json", "/tmp/same", "--html", "/tmp/same"],
            "--json and --html both name /tmp/same; give two files",
        ),
        (
            &["--html", "/tmp/same", "--hdr", "/tmp/same"],
            "--html and --hdr both name /tmp/same; give two files",
        ),
        (&["--hdr", "/tmp/log", "--phases", "environment"], "has no latencies over time; run the phase time"),
        (&["--full"], "cannot be used with"),
        (&["--duration", "5m"], "cannot be used with"),
        (&["--phases", "warp"], "there is no phase 'warp'; the phases are environment"),
        (&["--p99", "10"], "as 300us, 10ms or 5m"),
        (&["--puts", "-5"], "'-5' for '--puts <COUNT>'"),
        (&["--method", "hope"], "--method"),
        (&["--json", "/nonexistent/report.json"], "--json /nonexistent/report.json: cannot be written"),
    ];
    for (args, expected) in cases {
        assert_rejected(&quick(dir.path(), args), expected);
    }
    assert_rejected(&disk(&[]).output().unwrap(), "graven-disk --help");
    assert_rejected(&disk(&["qualify"]).output().unwrap(), "DIR");
    // The error points to the help of the right subcommand.
    assert_rejected(&disk(&["qualify", "--jsn"]).output().unwrap(), "see graven-disk qualify --help");
    assert_rejected(
        &disk(&["honesty", "verify", "--jsn"]).output().unwrap(),
        "see graven-disk honesty verify --help",
    );
    assert_rejected(&disk(&["report", "/nonexistent"]).output().unwrap(), "cannot be read");
    let report = dir.path().join("report.json");
    for (text, expected) in [
        ("not JSON", "is not a report"),
        (r#"{"format":"graven-bench","version":1}"#, "is not a report"),
        (r#"{"format":"graven-disk","version":99}"#, "use a newer graven-disk"),
        (r#"{"format":"graven-disk","version":1,"kind":"qualify"}"#, "is a corrupt report"),
    ] {
        fs::write(&report, text).unwrap();
        assert_rejected(&disk(&["report"]).arg(&report).output().unwrap(), expected);
    }
    assert_eq!(entries(dir.path()), ["report.json"]);
}

#[test]
fn rejects_invalid_watch_arguments() {
    let dir = TempDir::new().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let foreign = dir.path().join("node.prom");
    fs::write(&foreign, "# HELP node_load1\n").unwrap();
    let cases: [(&[&str], &str); 10] = [
        (&["--listen", "localhost:"], "as 127.0.0.1:9470"),
        (&[], "--listen <ADDRESS>|--textfile <FILE>"),
        (&["--listen", "here"], "as 127.0.0.1:9470"),
        (&["--listen", &taken], "give an address of this machine and a free port"),
        (&["--listen", "127.0.0.1:0", "--rate", "11"], "from 0.001 to 10"),
        // The period of this rate overflows `Duration`.
        (&["--listen", "127.0.0.1:0", "--rate", "1e-20"], "from 0.001 to 10"),
        (&["--listen", "127.0.0.1:0", "--bytes", "4095"], "a multiple of 4096"),
        (&["--textfile", "/tmp/figures"], "names that end in .prom"),
        (&["--textfile", "/nonexistent/figures.prom"], "cannot be written"),
        (&["--textfile", foreign.to_str().unwrap()], "exists and was not written by graven-disk watch"),
    ];
    for (args, expected) in cases {
        assert_rejected(&disk(&["watch"]).arg(dir.path()).args(args).output().unwrap(), expected);
    }
    assert_eq!(entries(dir.path()), ["node.prom"]);
    assert_eq!(fs::read_to_string(&foreign).unwrap(), "# HELP node_load1\n");
}

/// Only the member may create files in its data directory, which is copied, replaced and measured as a whole.
#[test]
fn rejects_a_watch_inside_a_data_directory() {
    let dir = TempDir::new().unwrap();
    let [graven, etcd] = ["graven", "etcd"].map(|name| dir.path().join(name));
    fs::create_dir_all(graven.join("member")).unwrap();
    fs::write(graven.join("GRAVEN"), "graven data directory\n").unwrap();
    fs::create_dir_all(etcd.join("member/wal")).unwrap();
    for inside in [graven.clone(), graven.join("member"), etcd.clone(), etcd.join("member/wal")] {
        let output = disk(&["watch", "--allow-tmpfs", "--listen", "127.0.0.1:0"]).arg(&inside).output();
        assert_rejected(&output.unwrap(), "is in the data directory of a member");
        assert!(!entries(&inside).iter().any(|name| name.ends_with(".work")));
    }
}

#[test]
fn honesty_errors_give_advice() {
    let (_port, closed) = reserve_port();
    let dir = TempDir::new().unwrap();
    let rejected = |args: &[&str], expected: &str| {
        assert_rejected(&disk(&["honesty"]).args(args).arg(dir.path()).output().unwrap(), expected);
    };
    rejected(&["verify"], "--record <FILE>|--witness <HOST:PORT>");
    rejected(&["verify", "--witness", &closed], "or give a copy of the record with --record");
    for command in ["verify", "write"] {
        rejected(&[command, "--witness", "foo"], "give HOST:PORT of the machine");
    }
    rejected(&["write", "--witness", &closed], "start `graven-disk honesty witness` there first");
    let help = disk(&["honesty", "write", "--help"]).output().unwrap();
    assert!(String::from_utf8_lossy(&help.stdout).contains("32MiB or more"));
}

#[test]
fn never_touches_a_foreign_work_directory() {
    let dir = TempDir::new().unwrap();
    let foreign = dir.path().join("graven-disk.work");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("precious"), "content").unwrap();
    let output = quick(dir.path(), &["--phases", "environment"]);
    assert_eq!(output.status.code(), Some(2));
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(errors.contains("was not created by graven-disk: move it away"), "{errors}");
    assert_eq!(entries(&foreign), ["precious"]);
}

/// Runs a script in its own mount namespace. `$1` is an empty directory and `$2` is the binary.
///
/// # Panics
///
/// If namespaces are not permitted, so that these tests are not skipped silently.
pub(super) fn in_namespace(script: &str) -> Output {
    let dir = TempDir::new().unwrap();
    let program = env!("CARGO_BIN_EXE_graven-disk");
    let unshare = |extra: &[&str]| {
        let mut command = Command::for_test("unshare");
        command.args(extra).args(["--mount", "sh", "-euc", script, "sh"]).arg(dir.path()).arg(program);
        command.output().unwrap()
    };
    let probe = |extra: &[&str]| {
        let mut command = Command::for_test("unshare");
        command.args(extra).args(["--mount", "true"]).output().is_ok_and(|output| output.status.success())
    };
    // Root needs no user namespace. Other users may be allowed to create one.
    if probe(&[]) {
        return unshare(&[]);
    }
    assert!(probe(&["--map-root-user"]), "these tests need mount namespaces, which are not permitted here");
    unshare(&["--map-root-user"])
}

#[test]
fn rejects_a_read_only_mount() {
    let script = r#"mount -t tmpfs -o size=1m none "$1"; mkdir "$1/d"; mount -o remount,ro "$1"
        exec "$2" qualify --quick --allow-tmpfs "$1/d""#;
    assert_rejected(&in_namespace(script), "cannot be written to: Read-only file system");
}

#[test]
fn rejects_tmpfs_unless_allowed() {
    let script = r#"mount -t tmpfs -o size=512m none "$1"; mkdir "$1/d"; exec "$2" qualify --quick "$1/d""#;
    assert_rejected(&in_namespace(script), "is on a tmpfs, which is in memory");
    let script = r#"mount -t tmpfs -o size=512m none "$1"; mkdir "$1/d"
        "$2" qualify --quick --phases environment --allow-tmpfs "$1/d"; ls -A "$1/d""#;
    let output = in_namespace(script);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(shown.contains("tmpfs on none") && !shown.contains("graven-disk.work"), "{shown}");
}

#[test]
fn rejects_a_disk_with_too_little_space() {
    let script = r#"mount -t tmpfs -o size=80m none "$1"; mkdir "$1/d"
        exec "$2" qualify --allow-tmpfs --phases matrix "$1/d""#;
    assert_rejected(&in_namespace(script), "has too little space: ");
    let script = r#"mount -t tmpfs -o size=60m none "$1"; mkdir "$1/d"
        exec "$2" watch --listen 127.0.0.1:0 --allow-tmpfs "$1/d""#;
    assert_rejected(&in_namespace(script), "free some");
}

#[test]
fn rejects_a_block_device() {
    // The test's own device node, which `nodev` keeps from being opened.
    let script = r#"mount -t tmpfs -o nodev none "$1"; mknod "$1/disk" b 60 0 || exit 77; exec "$2" qualify --quick "$1/disk""#;
    let output = in_namespace(script);
    if output.status.code() == Some(77) && !rustix::process::geteuid().is_root() {
        harness::test_size::skip("only root can make a block device");
    } else {
        assert_rejected(&output, "is a block device, and writing to it");
    }
    assert_rejected(&quick(Path::new("/dev/null"), &[]), "is not a directory");
}
