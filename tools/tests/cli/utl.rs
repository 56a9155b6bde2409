//! `gravenutl` without a member: invalid command lines, foreign files and standalone files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use harness::test_support::TestCommand;
use sha2::{Digest as _, Sha256};

/// Returns stdout, stderr and the exit code.
fn run(args: &[&Path]) -> (String, String, i32) {
    let output = Command::for_test(env!("CARGO_BIN_EXE_gravenutl")).args(args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap_or(-1))
}

fn run_line(line: &str) -> (String, String, i32) {
    run(&line.split(' ').map(Path::new).collect::<Vec<_>>())
}

#[test]
fn usage_errors_do_not_exit_like_corruption() {
    for (line, message) in [
        ("check", "needs 1 argument"),
        ("check a b", "needs 1 argument"),
        ("inspect --nope x", "unknown flag: --nope"),
        ("inspect --limit 1 x", "need --keyspace"),
        ("inspect --keyspaces --keyspace a x", "either"),
        ("inspect --keyspaces /does/not/exist", "there is no store"),
        ("check -w fields x", "unsupported output format"),
        ("check /does/not/exist", "No such file"),
    ] {
        let (out, err, code) = run_line(line);
        assert_eq!((out.as_str(), code), ("", 2), "{line}: {err}");
        assert!(err.contains(message), "{line}: {err}");
    }
    let (out, _, code) = run_line("check --help");
    assert!(code == 0 && out.contains("Exit code 0: sound") && out.contains("--write-out"), "{out}");
    assert_eq!(run_line("defrag").2, 1);
    for line in ["version", "--version"] {
        assert_eq!(
            run_line(line),
            (concat!("gravenutl version: ", env!("CARGO_PKG_VERSION"), "\n").into(), String::new(), 0)
        );
    }
}

/// Such files result from a copy to a full disk, or from preallocation alone.
#[test]
fn rejects_a_database_file_of_zeros() {
    let dir = tempfile::tempdir().unwrap();
    for bytes in [0, 100, 4096, 8192, 1 << 20] {
        let path = dir.path().join("db");
        fs::write(&path, vec![0; bytes]).unwrap();
        let (out, _, code) = run(&[Path::new("check"), &path]);
        assert!(code == 1 && out.contains("damage: ") && out.contains("db: damaged"), "{bytes} bytes: {out}");
    }
}

#[test]
fn recognizes_empty_and_foreign_directories() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run(&[Path::new("check"), dir.path()]).2, 2, "an empty directory is not a member");
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    assert_eq!(run(&[Path::new("check"), dir.path()]).2, 2);
    fs::write(dir.path().join("letter.txt"), "dear diary").unwrap();
    assert_eq!(run(&[Path::new("check"), dir.path()]).2, 2, "other entries do not count");
    fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    fs::write(dir.path().join("member/snap/db"), "bolt").unwrap();
    let (out, _, code) = run(&[Path::new("check"), dir.path()]);
    assert!(code == 1 && out.contains("belongs to etcd"), "{out}");
    assert!(out.ends_with(": an etcd data directory, not checked\n"), "{out}");
    let (out, _, code) = run(&[Path::new("check"), &dir.path().join("letter.txt")]);
    assert!(code == 1 && out.contains("not a graven database"), "{out}");
}

#[test]
fn names_the_files_of_etcd_instead_of_calling_them_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let saved = fs::read(dir.path().join("saved")).unwrap();
    for (name, bytes, text) in [
        ("whole", &saved[..], "a snapshot or an etcd database"),
        ("half", &saved[..saved.len() / 2], "`gravenutl snapshot status` checks it"),
        ("0000000000000001-00000000000003e8.wal", b"log", "a file of etcd's log"),
        ("0000000000000002-00000000000003e8.snap", b"state", "`gravenutl import`"),
    ] {
        fs::write(dir.path().join(name), bytes).unwrap();
        for command in ["check", "inspect"] {
            let (out, err, code) = run(&[Path::new(command), &dir.path().join(name)]);
            assert!(code == 2 && out.is_empty() && err.contains(text), "{command} {name}: {out}{err}");
        }
    }
}

fn two_hundred_keys(path: &Path) -> engine::Store {
    let file = Arc::new(engine::OsFile::open(path).unwrap());
    let mut store = engine::Store::open(file, engine::Options::default()).unwrap();
    for number in 0..200u32 {
        let mut write = store.begin();
        write.put(format!("key {number}").as_bytes(), &[7; 3000], 0).unwrap();
        write.finish().unwrap();
    }
    store
}

#[test]
fn inspects_and_checks_a_standalone_database() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let mut store = two_hundred_keys(&path);
    store.set_applied(engine::Applied { index: 200, term: 3 });
    store.publish();
    let checkpoint = store.begin_checkpoint().unwrap();
    let done = checkpoint.run(&mut |_| {}).unwrap();
    store.end_checkpoint(done).unwrap();
    drop(store);

    let before = fs::read(&path).unwrap();
    let (out, err, code) = run(&[Path::new("inspect"), Path::new("--write-out=json"), &path]);
    assert_eq!(code, 0, "{out}{err}");
    let found: serde_json::Value = serde_json::from_str(&out).unwrap();
    let meta = &found["database"]["metas"][1];
    assert_eq!(
        (&meta["generation"], &meta["revision"], &meta["applied_index"], &meta["applied_term"]),
        (&1.into(), &201.into(), &200.into(), &3.into())
    );
    let buckets = found["database"]["tree"]["buckets"].as_array().unwrap();
    let keys = buckets.iter().find(|bucket| bucket["name"] == "keys").unwrap();
    assert_eq!((&keys["entries"], &keys["live"]), (&200.into(), &200.into()));
    let (out, _, _) = run(&[Path::new("inspect"), &path]);
    assert!(out.contains("COMPACT REVISION") && out.contains("pages are free"), "{out}");
    assert!(fs::read(&path).unwrap() == before, "the file changed");

    let mut corrupt = before;
    let offset = corrupt.len() / 4096 / 8 * 4096 + 100;
    corrupt[offset] ^= 4;
    fs::write(&path, &corrupt).unwrap();
    let (out, _, code) = run(&[Path::new("check"), &path]);
    assert_eq!(code, 1, "{out}");
    assert!(out.contains("damage: ") && out.contains(" page ") && out.contains(" offset "), "{out}");
}

#[test]
fn s27_snapshot_restore_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = two_hundred_keys(&dir.path().join("db"));
    store.publish();
    let saving = state::snapshot::SnapshotWriter::for_client(store.reader().view(), || true).unwrap();
    let mut saved = saving.write(Vec::new()).unwrap();
    let database_bytes = saved.len();
    saved.extend_from_slice(&Sha256::digest(&saved));
    let (file, target) = (dir.path().join("saved"), dir.path().join("new"));
    let restore = |bytes: &[u8], more: &[&str]| {
        fs::write(&file, bytes).unwrap();
        let mut args =
            vec![Path::new("snapshot"), Path::new("restore"), &file, Path::new("--data-dir"), &target];
        args.extend(more.iter().map(Path::new));
        run(&args)
    };
    let mut flipped = saved.clone();
    flipped[database_bytes / 2] ^= 1;
    let mut garbled = saved[..database_bytes].to_vec();
    garbled[3 * 4096 + 8] = 0xff;
    for (bytes, more, message) in [
        (&flipped[..], &[][..], "expected sha256 ["),
        (&saved[..database_bytes], &[], "snapshot missing hash but --skip-hash-check=false"),
        (&saved[..database_bytes / 2], &["--skip-hash-check"], "is truncated: the file ends after"),
        (&garbled, &["--skip-hash-check"], "page 3 is corrupt"),
        (b"dear diary", &["--skip-hash-check"], "not a bbolt database"),
        (&saved, &["--bump-revision=5"], "--mark-compacted required if --revision-bump > 0"),
        (
            &saved,
            &["--bump-revision=4611686018427387904", "--mark-compacted"],
            "--bump-revision is too large",
        ),
        (&saved, &["--initial-cluster=a=http://a:1"], "couldn't find local name \"default\""),
    ] {
        let (_, err, code) = restore(bytes, more);
        assert!(code != 0 && err.contains(message), "{more:?}: {err}");
        assert!(!target.exists(), "{message}: files were left behind");
    }
    let (_, err, code) = restore(&saved, &[]);
    assert_eq!(code, 0, "{err}");
    let (out, _, code) = run(&[Path::new("check"), &target]);
    assert_eq!(code, 0, "{out}");
    let (_, err, code) = restore(&saved, &[]);
    assert!(code == 1 && err.contains("not empty or could not be read"), "{err}");
    assert_eq!(run(&[Path::new("check"), &target]).2, 0, "the existing directory is unchanged");
    assert_eq!(run(&[Path::new("defrag"), Path::new("--data-dir"), &target]).2, 0);
    assert_eq!(run(&[Path::new("check"), &target]).2, 0);
    let (out, _, _) = run(&[Path::new("snapshot"), Path::new("status"), &file]);
    assert!(out.contains(", 201, 200, "), "{out}");
    let (out, _, _) = run(&[Path::new("hashkv"), &file]);
    let expected = store.reader().view().hash_kv(0).unwrap().hash;
    assert_eq!(out, format!("{expected}, 201, -1\n"));

    let link = dir.path().join("etcdutl");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_gravenutl"), &link).unwrap();
    fs::write(&file, flipped).unwrap();
    for command in [&["hashkv"][..], &["snapshot", "status"]] {
        let output = Command::for_test(&link).args(command).arg(&file).output().unwrap();
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && err.contains("SHA-256 does not match"), "{command:?}: {err}");
    }
}

/// Writes a snapshot without a hash to the file `saved`.
fn save_in(dir: &Path, mut store: engine::Store) {
    store.publish();
    let saving = state::snapshot::SnapshotWriter::for_client(store.reader().view(), || true).unwrap();
    fs::write(dir.join("saved"), saving.write(Vec::new()).unwrap()).unwrap();
}

/// Runs a command line in `dir` with a file size limit in 512-byte blocks. Returns stderr on failure.
fn run_with_size_limit(dir: &Path, blocks: &str, line: &str) -> Result<(), String> {
    let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" {line}");
    let output = Command::for_test("sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_gravenutl")])
        .current_dir(dir)
        .output();
    let output = output.unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn s27_rejects_a_path_as_member_name() {
    let (_, err, code) = run_line("snapshot restore saved --name ../m");
    assert!(code == 128 && err.contains("leads out of this directory"), "{err}");
}

#[test]
fn a_file_that_is_no_whole_snapshot_is_called_what_it_is() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let mut saved = fs::read(dir.path().join("saved")).unwrap();
    saved.extend_from_slice(&Sha256::digest(&saved));
    let mut tar = vec![b'x'; 257];
    tar.extend(b"ustar\0");
    let error = |bytes: &[u8], command: &str| {
        fs::write(dir.path().join("given"), bytes).unwrap();
        let output = run_with_size_limit(dir.path(), "unlimited", &format!("{command} given")).unwrap_err();
        output.lines().last().unwrap().to_owned()
    };
    for (bytes, expected) in [
        (&b"PK\x03\x04\x14\0"[..], "a zip archive"),
        (b"\x1f\x8b\x08\0", "compressed with gzip"),
        (b"\x28\xb5\x2f\xfd\x04", "compressed with zstd"),
        (&tar, "a tar archive"),
        (b"<?xml version", "an error page"),
        (b"", "is empty"),
        (&saved[..20_000], "is truncated"),
        // This length suggests that a hash follows the last page.
        (&saved[..8192 + 32], "is truncated"),
    ] {
        for command in ["snapshot restore", "snapshot restore --skip-hash-check", "snapshot status", "hashkv"]
        {
            let error = error(bytes, command);
            assert!(error.contains(expected) && !error.contains("skip-hash-check"), "{command}: {error}");
        }
    }
    assert!(error(b"dear diary", "snapshot restore").contains("is not a snapshot"));
    for command in ["snapshot restore", "snapshot status"] {
        for missing in [1, 31] {
            assert!(error(&saved[..saved.len() - missing], command).contains("truncated within its hash"));
        }
    }
}

#[test]
fn a_killed_restore_is_never_taken_for_a_member() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    // The marker of an earlier release, whose `member` was removed.
    fs::create_dir(dir.path().join("a")).unwrap();
    fs::write(dir.path().join("a/GRAVEN"), "graven data directory\nformat 2\n").unwrap();
    let script =
        "ulimit -c 0; ulimit -f 100; exec \"$0\" snapshot restore saved --skip-hash-check --data-dir a";
    let mut restore = Command::for_test("sh");
    restore.args(["-c", script, env!("CARGO_BIN_EXE_gravenutl")]).current_dir(dir.path());
    let status = restore.output().unwrap().status;
    assert!(status.code().is_some_and(|code| code != 0), "it fails without SIGXFSZ: {status}");

    // What a restore leaves if it is killed just before its end.
    let line = "snapshot restore saved --skip-hash-check --data-dir a";
    assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()));
    fs::write(dir.path().join("a/member/UNFINISHED"), "").unwrap();
    let (out, _, code) = run(&[Path::new("check"), &dir.path().join("a")]);
    assert!(code == 1 && out.contains("has not finished"), "{out}");
    assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()), "it can be repeated");
}

#[test]
fn defrag_removes_a_received_snapshot_and_names_the_copies_that_it_keeps() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let run = |line: &str| run_line(&line.replace("DIR", dir.path().to_str().unwrap()));
    assert_eq!(run("snapshot restore DIR/saved --skip-hash-check --data-dir DIR/a --wal-dir DIR/log").2, 0);
    let [incoming, kept @ ..] = ["a/member/incoming", "a/set-aside", "a/member/damaged.1", "log/replaced"]
        .map(|name| dir.path().join(name));
    kept.iter().chain([&incoming]).for_each(|path| fs::create_dir_all(path.join("1")).unwrap());

    let (_, err, code) = run("defrag --data-dir DIR/a --wal-dir DIR/a");
    assert!(code == 1 && err.contains("holds no log") && incoming.exists(), "{err}");
    let (_, err, code) = run("defrag --data-dir DIR/a");
    assert!(code == 7 && err.contains("--wal-dir") && !incoming.exists(), "{err}");
    let (_, err, code) = run("defrag --data-dir DIR/a --wal-dir DIR/log");
    assert!(
        code == 7 && kept.iter().all(|path| path.exists() && err.contains(path.to_str().unwrap())),
        "{err}"
    );
    let link = dir.path().join("etcdutl");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_gravenutl"), &link).unwrap();
    let mut etcdutl = Command::for_test(&link);
    etcdutl.args(["defrag", "--data-dir"]).arg(dir.path().join("a"));
    assert!(etcdutl.output().unwrap().status.success());
}

/// Without the log, no part of a member opens the directory.
#[test]
fn only_a_command_that_writes_raises_an_earlier_format() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let run = |line: &str| run_line(&line.replace("DIR", dir.path().to_str().unwrap()));
    assert_eq!(run("snapshot restore DIR/saved --skip-hash-check --data-dir DIR/a --wal-dir DIR/log").2, 0);
    let [marker, database] = ["a/member/GRAVEN", "a/member/db"].map(|name| dir.path().join(name));
    let file = Arc::new(engine::OsFile::open(&database).unwrap());
    engine::Store::open(file, engine::Options::default()).unwrap().close_as_earlier_release(0).unwrap();
    fs::write(&marker, "graven data directory\nformat 2\n").unwrap();

    let read = || [&marker, &database].map(|path| fs::read(path).unwrap());
    let before = read();
    for command in ["check", "inspect"] {
        assert_eq!(run(&format!("{command} DIR/a --wal-dir DIR/log")).2, 0);
    }
    assert!(read() == before);
    assert_eq!(run("defrag --data-dir DIR/a").2, 7);
    assert!(read()[0].ends_with(b"format 6\n"));
}

/// Only root can have another user's directory. For anyone else, the owner is the caller.
#[test]
fn defrag_leaves_the_new_log_to_the_owner_of_the_database() {
    use std::os::unix::fs::{MetadataExt as _, chown};
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let run = |line: &str| run_line(&line.replace("DIR", dir.path().to_str().unwrap()));
    assert_eq!(run("snapshot restore DIR/saved --skip-hash-check --data-dir DIR/a").2, 0);
    if !rustix::process::geteuid().is_root() {
        return harness::test_size::skip("only root can give a file to another user");
    }
    let owner = 65534;
    chown(dir.path().join("a/member/db"), Some(owner), None).unwrap();
    assert_eq!(run("defrag --data-dir DIR/a").2, 0);
    let log = fs::read_dir(dir.path().join("a/member/wal")).unwrap();
    let owners: Vec<_> = log.map(|file| file.unwrap().metadata().unwrap().uid()).collect();
    assert!(!owners.is_empty() && owners.iter().all(|found| *found == owner), "{owners:?}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn s27_a_full_disk_leaves_no_partial_output() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = two_hundred_keys(&dir.path().join("db"));
        // More data than fits in one write.
        let mut write = store.begin();
        for key in 0..20 {
            write.put(&[key], &vec![key; 1 << 20], 0).unwrap();
        }
        write.finish().unwrap();
        save_in(dir.path(), store);
        let entries = || fs::read_dir(dir.path()).unwrap().count();
        for line in [
            "snapshot restore saved --skip-hash-check --data-dir a --wal-dir log",
            "export --data-dir a --wal-dir log --to b",
            "import --from b --data-dir c",
        ] {
            let before = entries();
            for blocks in ["0", "100", "10000", "38000"] {
                let output =
                    run_with_size_limit(dir.path(), blocks, line).expect_err("the size limit is too low");
                assert!(
                    output
                        .lines()
                        .last()
                        .is_some_and(|last| last.starts_with("Error: ") && last.contains("too large")),
                    "{line}, {blocks}: {output}"
                );
                assert_eq!(entries(), before, "{line}, {blocks}: files were left behind");
            }
            assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()));
        }
        assert_eq!(run_with_size_limit(dir.path(), "0", "check c"), Ok(()));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn other_entries_of_a_target_directory_are_accepted_and_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
        let volumes = ["a", "a/member", "log", "b", "c", "c/member/wal"].map(|name| dir.path().join(name));
        for volume in &volumes {
            fs::create_dir_all(volume.join("lost+found")).unwrap();
            fs::write(volume.join(".keep"), "kept").unwrap();
        }
        let entries = || volumes.each_ref().map(|volume| fs::read_dir(volume).unwrap().count());
        for line in [
            "snapshot restore saved --skip-hash-check --data-dir a --wal-dir log",
            "export --data-dir a --wal-dir log --to b",
            "import --from b --data-dir c",
        ] {
            let before = entries();
            run_with_size_limit(dir.path(), "100", line).expect_err("the size limit is too low");
            assert_eq!(entries(), before, "{line}: a failure changed the directories");
            assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()));
            let repeated = run_with_size_limit(dir.path(), "unlimited", line).unwrap_err();
            assert!(repeated.contains("not empty"), "{line}: {repeated}");
        }
        let line = "snapshot restore saved --skip-hash-check --data-dir d --wal-dir log";
        assert!(
            run_with_size_limit(dir.path(), "unlimited", line).unwrap_err().contains("exists: it holds log/")
        );
        for line in ["check a --wal-dir log", "check c"] {
            assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()));
        }
        assert!(volumes.iter().all(|volume| fs::read(volume.join(".keep")).unwrap() == b"kept"));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn exporting_one_of_three_members_requires_force() {
        let dir = tempfile::tempdir().unwrap();
        save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
        let run = |line: &str| run_with_size_limit(dir.path(), "unlimited", line);
        let cluster = "default=http://localhost:2380,b=http://localhost:2,c=http://localhost:3";
        assert_eq!(
            run(&format!(
                "snapshot restore saved --skip-hash-check --bump-revision 0 --initial-cluster {cluster}"
            )),
            Ok(())
        );
        let output =
            run("export --data-dir default.graven --to e").expect_err("the cluster has other members");
        assert!(output.contains("b (") && output.contains("--force-new-cluster"), "{output}");
        assert_eq!(run("export --data-dir default.graven --to e --force-new-cluster"), Ok(()));
        assert_eq!(run("import --from e --data-dir alone"), Ok(()));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn restore_and_defrag_log_what_etcdutl_logs() {
        let dir = tempfile::tempdir().unwrap();
        save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
        let logged = |line: &str| -> Vec<(String, serde_json::Value)> {
            let (_, err, code) = run_line(&line.replace("DIR", dir.path().to_str().unwrap()));
            assert_eq!(code, 0, "{err}");
            let entry = |line: &str| match line.split('\t').collect::<Vec<_>>()[..] {
                [_, "info", _, message, fields] => Some((message.to_owned(), fields.parse().unwrap())),
                _ => None,
            };
            err.lines().filter_map(entry).collect()
        };
        let lines = logged(
            "snapshot restore DIR/saved --skip-hash-check --data-dir DIR/a --bump-revision 9 --mark-compacted",
        );
        let messages: Vec<_> = lines.iter().map(|(message, _)| message.as_str()).collect();
        assert_eq!(
            messages,
            [
                "restoring snapshot",
                "bumping latest revision",
                "marking revision compacted",
                "added member",
                "restored snapshot"
            ]
        );
        assert_eq!((&lines[1].1["latest-revision"], &lines[2].1["revision"]), (&201.into(), &210.into()));
        assert_eq!(lines[3].1["added-peer-id"], "8e9e05c52164694d");
        assert_eq!(lines[3].1["added-peer-peer-urls"][0], "http://localhost:2380");
        let lines = logged("defrag --data-dir DIR/a");
        assert_eq!([&lines[0].0, &lines[1].0], ["defragmenting", "finished defragmenting directory"]);
        let bytes = fs::metadata(dir.path().join("a/member/db")).unwrap().len();
        assert_eq!(lines[1].1["current-db-size-bytes"], bytes);
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_restore_and_an_export_sync_the_names_of_their_new_directories() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        save_in(&top, two_hundred_keys(&top.join("db")));
        for (line, new) in [
            ("snapshot restore saved --skip-hash-check --data-dir restored/a/b", "restored"),
            ("export --data-dir restored/a/b --to exported/a/b", "exported"),
        ] {
            let mut command = Command::for_test("strace");
            command.args(["-fy", "-o", "calls", "-e", "trace=fsync", env!("CARGO_BIN_EXE_gravenutl")]);
            let output = command.args(line.split(' ')).current_dir(&top).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            let calls = fs::read_to_string(top.join("calls")).unwrap();
            for parent in top.join(new).join("a/b").ancestors().take(4) {
                assert!(calls.contains(&format!("<{}>", parent.display())), "{parent:?}: {calls}");
            }
        }
    }
}
