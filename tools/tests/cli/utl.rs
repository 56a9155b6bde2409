//! `gravenutl` without a member: invalid command lines, foreign files and standalone files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

/// Returns stdout, stderr and the exit code.
fn run(args: &[&Path]) -> (String, String, i32) {
    let output = Command::new(env!("CARGO_BIN_EXE_gravenutl")).args(args).output().unwrap();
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
    let (out, _, code) = run(&[Path::new("check"), dir.path()]);
    assert!(code == 1 && out.contains("letter.txt"), "{out}");
    let (out, _, code) = run(&[Path::new("check"), &dir.path().join("letter.txt")]);
    assert!(code == 1 && out.contains("not a graven database"), "{out}");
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
    let saving = snapshot::SnapshotWriter::begin(store.reader().view()).unwrap();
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
        (&saved[..database_bytes / 2], &["--skip-hash-check"], "is corrupt: the file ends after"),
        (&garbled, &["--skip-hash-check"], "page 3 is corrupt"),
        (b"dear diary", &["--skip-hash-check"], "not a bbolt database"),
        (&saved, &["--bump-revision=5"], "--mark-compacted required if --revision-bump > 0"),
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
}

/// Writes a snapshot without a hash to the file `saved`.
fn save_in(dir: &Path, mut store: engine::Store) {
    store.publish();
    let saving = snapshot::SnapshotWriter::begin(store.reader().view()).unwrap();
    fs::write(dir.join("saved"), saving.write(Vec::new()).unwrap()).unwrap();
}

/// Runs a command line in `dir` with a file size limit in 512-byte blocks. Returns stderr on failure.
fn run_with_size_limit(dir: &Path, blocks: &str, line: &str) -> Result<(), String> {
    let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" {line}");
    let output =
        Command::new("sh").args(["-c", &script, env!("CARGO_BIN_EXE_gravenutl")]).current_dir(dir).output();
    let output = output.unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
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
                output.starts_with("Error: ") && output.contains("too large"),
                "{line}, {blocks}: {output}"
            );
            assert_eq!(entries(), before, "{line}, {blocks}: files were left behind");
        }
        assert_eq!(run_with_size_limit(dir.path(), "unlimited", line), Ok(()));
    }
    assert_eq!(run_with_size_limit(dir.path(), "0", "check c"), Ok(()));
}

#[test]
fn s27_rejects_a_path_as_member_name() {
    let (_, err, code) = run_line("snapshot restore saved --name ../m");
    assert!(code == 128 && err.contains("leads out of this directory"), "{err}");
}

#[test]
fn exporting_one_of_three_members_requires_force() {
    let dir = tempfile::tempdir().unwrap();
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let run = |line: &str| run_with_size_limit(dir.path(), "unlimited", line);
    let cluster = "default=http://localhost:2380,b=http://localhost:2,c=http://localhost:3";
    assert_eq!(run(&format!("snapshot restore saved --skip-hash-check --initial-cluster {cluster}")), Ok(()));
    let output = run("export --data-dir default.graven --to e").expect_err("the cluster has other members");
    assert!(output.contains("b (") && output.contains("--force-new-cluster"), "{output}");
    assert_eq!(run("export --data-dir default.graven --to e --force-new-cluster"), Ok(()));
    assert_eq!(run("import --from e --data-dir alone"), Ok(()));
}
