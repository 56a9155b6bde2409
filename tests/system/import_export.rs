//! Exports a member's data to etcd's format and imports it again, and compares all that a client can see.
//! `tests/compat/run import` does the same with a real etcd in between.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use test_support::{Server, binary, server_binary};
use tests::twin::{difference, work};
use tests::{enable_auth, picture, seen};

use crate::member::LONG_TIMEOUTS;

const SEED: u64 = 20;

/// Runs gravenutl. Returns its stderr and whether it succeeded.
fn run(args: &[&OsStr]) -> (String, bool) {
    let output = Command::new(binary("gravenutl")).args(args).output().unwrap();
    (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.success())
}

fn import(from: &Path, to: &Path) -> (String, bool) {
    run(&["import".as_ref(), "--from".as_ref(), from.as_ref(), "--data-dir".as_ref(), to.as_ref()])
}

fn export(from: &Path, to: &Path) -> (String, bool) {
    run(&["export".as_ref(), "--data-dir".as_ref(), from.as_ref(), "--to".as_ref(), to.as_ref()])
}

#[tokio::test]
async fn data_is_the_same_as_etcds_files_and_back() {
    let dir = tempfile::tempdir().unwrap();
    let first = Server::start(&[LONG_TIMEOUTS]).unwrap();
    work(&first.endpoint(), SEED, 400).await.unwrap();
    enable_auth(&first.endpoint()).await.unwrap();
    let was = seen(&first.endpoint()).await.unwrap();
    assert!(was.history.len() > 50 && was.auth && !was.leases.is_empty(), "seed {SEED} did too little");
    let etcds = dir.path().join("etcd");
    let (said, exported) = export(&first.data_dir(), &etcds);
    assert!(!exported && said.contains("is in use by") && !etcds.exists(), "{said}");
    first.kill().unwrap();
    let before = picture(&first.data_dir());
    let (said, exported) = export(&first.data_dir(), &etcds);
    assert!(exported, "{said}");
    assert!(picture(&first.data_dir()) == before, "the export has changed what it read");

    let before = picture(&etcds);
    let second = Server::start_prepared(server_binary(), &[LONG_TIMEOUTS], |data_dir| {
        let (said, imported) = import(&etcds, data_dir);
        anyhow::ensure!(imported, "{said}");
        Ok(())
    });
    let is = seen(&second.unwrap().endpoint()).await.unwrap();
    assert_eq!(difference(&was, &is), None, "seed {SEED}");
    assert!(picture(&etcds) == before, "the import has changed what it read");

    // The WAL of an imported member does not contain the imported data, so it must not start as empty without its
    // database.
    let robbed = Server::start_prepared(server_binary(), &[LONG_TIMEOUTS], |data_dir| {
        let (said, imported) = import(&etcds, data_dir);
        anyhow::ensure!(imported, "{said}");
        Ok(fs::remove_file(data_dir.join("member/db"))?)
    });
    let refused = format!("{:#}", robbed.unwrap_err());
    assert!(refused.contains("restore it again, or put the database back"), "{refused}");
}

#[test]
fn what_is_refused_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (full, new) = (dir.path().join("full"), dir.path().join("new"));
    fs::create_dir(&full).unwrap();
    fs::write(full.join("letter"), "dear diary").unwrap();
    let before = picture(dir.path());
    for ((said, succeeded), expected) in [
        (import(&full, &new), "it is no data directory of etcd's"),
        (import(&new, &full), "it is no data directory of etcd's"),
        (export(&full, &new), "holds letter and no GRAVEN file"),
        (export(&new, &full), "No such file"),
        (run(&["import".as_ref(), "--data-dir".as_ref(), new.as_ref()]), "import needs --from"),
        (
            run(&["export", "--data-dir", "a", "--to", "b", "--etcd-version", "3.4"].map(OsStr::new)),
            "--etcd-version must be one of 3.5, 3.6, 3.7",
        ),
    ] {
        assert!(!succeeded && said.contains(expected), "{expected}: {said}");
        assert!(picture(dir.path()) == before, "{expected}: something was left behind");
    }
}
