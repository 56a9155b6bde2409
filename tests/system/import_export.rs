//! Exports a member's data to etcd's format and imports it again, and compares all that a client can see.
//! `tests/compat/run import` does the same with a real etcd in between.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use harness::test_support::{Server, TestCommand, binary, memory_dir, server_binary};
use tests::twin::{difference, populate};
use tests::{dir_contents, enable_auth, visible_state};

const SEED: u64 = 20;

/// Runs gravenutl. Returns its stderr and whether it succeeded.
fn run(args: &[&OsStr]) -> (String, bool) {
    let output = Command::for_test(binary("gravenutl")).args(args).output().unwrap();
    (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.success())
}

fn import(from: &Path, to: &Path) -> (String, bool) {
    run(&["import".as_ref(), "--from".as_ref(), from.as_ref(), "--data-dir".as_ref(), to.as_ref()])
}

fn export(from: &Path, to: &Path) -> (String, bool) {
    run(&["export".as_ref(), "--data-dir".as_ref(), from.as_ref(), "--to".as_ref(), to.as_ref()])
}

#[tokio::test]
async fn export_and_import_preserve_the_data() {
    let dir = memory_dir();
    let first = Server::start(&["--bcrypt-cost=4"]).unwrap();
    populate(&first.endpoint(), SEED, 400).await.unwrap();
    enable_auth(&first.endpoint()).await.unwrap();
    let expected = visible_state(&first.endpoint()).await.unwrap();
    assert!(
        expected.history.len() > 50 && expected.auth && !expected.leases.is_empty(),
        "seed {SEED} did too little"
    );
    let etcds = dir.path().join("etcd");
    let (stderr, exported) = export(&first.data_dir(), &etcds);
    assert!(!exported && stderr.contains("is in use by") && !etcds.exists(), "{stderr}");
    first.kill().unwrap();
    let before = dir_contents(&first.data_dir());
    let (stderr, exported) = export(&first.data_dir(), &etcds);
    assert!(exported, "{stderr}");
    assert!(dir_contents(&first.data_dir()) == before, "the export has changed what it read");

    // Most writes are only in the log.
    let database = etcds.join("member/snap/db");
    let (stderr, hashed) = run(&["hashkv".as_ref(), database.as_ref()]);
    assert!(!hashed && stderr.contains("lacks the last writes of etcd's log"), "{stderr}");
    assert!(run(&["hashkv".as_ref(), "--skip-log".as_ref(), database.as_ref()]).1);

    let before = dir_contents(&etcds);
    let second = Server::start_prepared(server_binary(), &[], |data_dir| {
        let (stderr, imported) = import(&etcds, data_dir);
        anyhow::ensure!(imported, "{stderr}");
        Ok(())
    });
    let actual = visible_state(&second.unwrap().endpoint()).await.unwrap();
    assert_eq!(difference(&expected, &actual), None, "seed {SEED}");
    assert!(dir_contents(&etcds) == before, "the import has changed what it read");

    // The WAL of an imported member does not contain the imported data, so it must not start as empty without its
    // database.
    let without_database = Server::start_prepared(server_binary(), &[], |data_dir| {
        let (stderr, imported) = import(&etcds, data_dir);
        anyhow::ensure!(imported, "{stderr}");
        Ok(fs::remove_file(data_dir.join("member/db"))?)
    });
    let rejected = format!("{:#}", without_database.unwrap_err());
    assert!(rejected.contains("restore it again, or put the database back"), "{rejected}");
}

#[test]
fn a_failed_import_or_export_changes_nothing() {
    let dir = memory_dir();
    let (full, new) = (dir.path().join("full"), dir.path().join("new"));
    fs::create_dir(&full).unwrap();
    fs::write(full.join("letter"), "dear diary").unwrap();
    let before = dir_contents(dir.path());
    for ((stderr, succeeded), expected) in [
        (import(&full, &new), "it is no data directory of etcd's"),
        (import(&new, &full), "it is no data directory of etcd's"),
        (export(&full, &new), "there is no member in"),
        (export(&new, &full), "No such file"),
        (run(&["import".as_ref(), "--data-dir".as_ref(), new.as_ref()]), "import needs --from"),
        (
            run(&["export", "--data-dir", "a", "--to", "b", "--etcd-version", "3.4"].map(OsStr::new)),
            "--etcd-version must be one of 3.5, 3.6, 3.7",
        ),
    ] {
        assert!(!succeeded && stderr.contains(expected), "{expected}: {stderr}");
        assert!(dir_contents(dir.path()) == before, "{expected}: something was left behind");
    }
}
