//! `gravenutl` where there is no member: refused command lines, files that are none of ours, single files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

/// stdout, stderr, exit code.
fn run(args: &[&Path]) -> (String, String, i32) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_gravenutl")).args(args).output().expect("the program was built");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap_or(-1))
}

fn words(line: &str) -> (String, String, i32) {
    run(&line.split(' ').map(Path::new).collect::<Vec<_>>())
}

#[test]
fn command_lines_that_make_no_sense_are_not_damage() {
    for (line, says) in [
        ("check", "needs 1 argument"),
        ("check a b", "needs 1 argument"),
        ("inspect --nope x", "unknown flag: --nope"),
        ("check -w fields x", "unsupported output format"),
        ("check /does/not/exist", "No such file"),
    ] {
        let (out, err, code) = words(line);
        assert_eq!((out.as_str(), code), ("", 2), "{line}: {err}");
        assert!(err.contains(says), "{line}: {err}");
    }
    let (out, _, code) = words("check --help");
    assert!(code == 0 && out.contains("Exit code 0: sound") && out.contains("--write-out"), "{out}");
    assert_eq!(words("defrag").2, 1);
    for line in ["version", "--version"] {
        assert_eq!(
            words(line),
            (concat!("gravenutl version: ", env!("CARGO_PKG_VERSION"), "\n").into(), String::new(), 0)
        );
    }
}

/// A copy onto a disk that was full, or that was only made room for.
#[test]
fn a_file_in_which_nothing_was_stored_is_no_database() {
    let dir = tempfile::tempdir().expect("a folder");
    for bytes in [0, 100, 4096, 8192, 1 << 20] {
        let path = dir.path().join("db");
        fs::write(&path, vec![0; bytes]).expect("a file");
        let (out, _, code) = run(&[Path::new("check"), &path]);
        assert!(code == 1 && out.contains("damage: ") && out.contains("db: damaged"), "{bytes} bytes: {out}");
    }
}

#[test]
fn what_is_no_member_is_told_apart() {
    let dir = tempfile::tempdir().expect("a folder");
    assert_eq!(run(&[Path::new("check"), dir.path()]).2, 2, "an empty directory holds nothing");
    fs::create_dir(dir.path().join("lost+found")).expect("a folder");
    assert_eq!(run(&[Path::new("check"), dir.path()]).2, 2);
    fs::write(dir.path().join("letter.txt"), "dear diary").expect("a file");
    let (out, _, code) = run(&[Path::new("check"), dir.path()]);
    assert!(code == 1 && out.contains("letter.txt"), "{out}");
    let (out, _, code) = run(&[Path::new("check"), &dir.path().join("letter.txt")]);
    assert!(code == 1 && out.contains("not a graven database"), "{out}");
}

fn two_hundred_keys(path: &Path) -> engine::Store {
    let file = Arc::new(engine::OsFile::open(path).expect("a new file"));
    let mut store = engine::Store::open(file, engine::Options::default()).expect("a new store");
    for number in 0..200u32 {
        let mut write = store.begin();
        write.put(format!("key {number}").as_bytes(), &[7; 3000], 0).expect("memory takes it");
        write.finish().expect("memory takes it");
    }
    store
}

#[test]
fn a_database_by_itself_is_shown_and_checked() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("db");
    let mut store = two_hundred_keys(&path);
    store.set_applied(engine::Applied { index: 200, term: 3 });
    store.publish();
    let checkpoint = store.begin_checkpoint().expect("something to store");
    let done = checkpoint.run(&mut |_| {}).expect("the disk takes it");
    store.end_checkpoint(done).expect("nothing stands against it");
    drop(store);

    let before = fs::read(&path).expect("it is there");
    let (out, err, code) = run(&[Path::new("inspect"), Path::new("--write-out=json"), &path]);
    assert_eq!(code, 0, "{out}{err}");
    let found: serde_json::Value = serde_json::from_str(&out).expect("json");
    let meta = &found["database"]["metas"][1];
    assert_eq!(
        (&meta["generation"], &meta["revision"], &meta["applied_index"], &meta["applied_term"]),
        (&1.into(), &201.into(), &200.into(), &3.into())
    );
    let buckets = found["database"]["tree"]["buckets"].as_array().expect("a list");
    let keys = buckets.iter().find(|bucket| bucket["name"] == "keys").expect("it is always there");
    assert_eq!((&keys["entries"], &keys["live"]), (&200.into(), &200.into()));
    let (out, _, _) = run(&[Path::new("inspect"), &path]);
    assert!(out.contains("COMPACT REVISION") && out.contains("pages are free"), "{out}");
    assert!(fs::read(&path).expect("it is there") == before, "the file changed");

    let mut spoilt = before;
    let place = spoilt.len() / 4096 / 8 * 4096 + 100;
    spoilt[place] ^= 4;
    fs::write(&path, &spoilt).expect("a file");
    let (out, _, code) = run(&[Path::new("check"), &path]);
    assert_eq!(code, 1, "{out}");
    assert!(out.contains("damage: ") && out.contains(" page ") && out.contains(" offset "), "{out}");
}

#[test]
fn s27_a_snapshot_becomes_a_whole_member_or_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut store = two_hundred_keys(&dir.path().join("db"));
    store.publish();
    let saving = snapshot::Saving::begin(store.reader().view()).expect("a sound store");
    let mut saved = saving.write(Vec::new()).expect("memory takes it");
    let database_bytes = saved.len();
    saved.extend_from_slice(&Sha256::digest(&saved));
    let (file, target) = (dir.path().join("saved"), dir.path().join("new"));
    let restore = |bytes: &[u8], more: &[&str]| {
        fs::write(&file, bytes).expect("a file");
        let mut args =
            vec![Path::new("snapshot"), Path::new("restore"), &file, Path::new("--data-dir"), &target];
        args.extend(more.iter().map(Path::new));
        run(&args)
    };
    let mut flipped = saved.clone();
    flipped[database_bytes / 2] ^= 1;
    let mut garbled = saved[..database_bytes].to_vec();
    garbled[3 * 4096 + 8] = 0xff;
    for (bytes, more, says) in [
        (&flipped[..], &[][..], "expected sha256 ["),
        (&saved[..database_bytes], &[], "snapshot missing hash but --skip-hash-check=false"),
        (&saved[..database_bytes / 2], &["--skip-hash-check"], "is damaged: the file ends after"),
        (&garbled, &["--skip-hash-check"], "page 3 is damaged"),
        (b"dear diary", &["--skip-hash-check"], "not a bbolt database"),
        (&saved, &["--bump-revision=5"], "--mark-compacted required if --revision-bump > 0"),
        (&saved, &["--initial-cluster=a=http://a:1"], "couldn't find local name \"default\""),
    ] {
        let (_, err, code) = restore(bytes, more);
        assert!(code != 0 && err.contains(says), "{more:?}: {err}");
        assert!(!target.exists(), "{says}: something is left");
    }
    let (_, err, code) = restore(&saved, &[]);
    assert_eq!(code, 0, "{err}");
    let (out, _, code) = run(&[Path::new("check"), &target]);
    assert_eq!(code, 0, "{out}");
    let (_, err, code) = restore(&saved, &[]);
    assert!(code == 1 && err.contains("not empty or could not be read"), "{err}");
    assert_eq!(run(&[Path::new("check"), &target]).2, 0, "what was there stays");
    assert_eq!(run(&[Path::new("defrag"), Path::new("--data-dir"), &target]).2, 0);
    assert_eq!(run(&[Path::new("check"), &target]).2, 0);
    let (out, _, _) = run(&[Path::new("snapshot"), Path::new("status"), &file]);
    assert!(out.contains(", 201, 200, "), "{out}");
    let (out, _, _) = run(&[Path::new("hashkv"), &file]);
    let expected = store.reader().view().hash_kv(0).expect("a sound store").hash;
    assert_eq!(out, format!("{expected}, 201, -1\n"));
}

/// Writes the file `saved`, without a hash.
fn save_in(dir: &Path, mut store: engine::Store) {
    store.publish();
    let saving = snapshot::Saving::begin(store.reader().view()).expect("a sound store");
    fs::write(dir.join("saved"), saving.write(Vec::new()).expect("memory takes it")).expect("a file");
}

/// Runs a line in a folder where no file gets more than so many blocks of 512 bytes; stderr if it fails.
fn limited(dir: &Path, blocks: &str, line: &str) -> Result<(), String> {
    let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" {line}");
    let output =
        Command::new("sh").args(["-c", &script, env!("CARGO_BIN_EXE_gravenutl")]).current_dir(dir).output();
    let output = output.expect("a shell");
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn s27_a_disk_that_fills_up_midway_is_left_as_it_was() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut store = two_hundred_keys(&dir.path().join("db"));
    // More than is written at once.
    let mut write = store.begin();
    for key in 0..20 {
        write.put(&[key], &vec![key; 1 << 20], 0).expect("memory takes it");
    }
    write.finish().expect("memory takes it");
    save_in(dir.path(), store);
    let entries = || fs::read_dir(dir.path()).expect("a folder").count();
    for line in [
        "snapshot restore saved --skip-hash-check --data-dir a --wal-dir log",
        "export --data-dir a --wal-dir log --to b",
        "import --from b --data-dir c",
    ] {
        let before = entries();
        for blocks in ["0", "100", "10000", "38000"] {
            let said = limited(dir.path(), blocks, line).expect_err("there is no room");
            assert!(said.starts_with("Error: ") && said.contains("too large"), "{line}, {blocks}: {said}");
            assert_eq!(entries(), before, "{line}, {blocks}: something is left");
        }
        assert_eq!(limited(dir.path(), "unlimited", line), Ok(()));
    }
    assert_eq!(limited(dir.path(), "0", "check c"), Ok(()));
}

#[test]
fn s27_a_name_is_no_path() {
    let (_, err, code) = words("snapshot restore saved --name ../m");
    assert!(code == 128 && err.contains("leads out of this directory"), "{err}");
}

#[test]
fn one_of_three_is_exported_only_by_force() {
    let dir = tempfile::tempdir().expect("a folder");
    save_in(dir.path(), two_hundred_keys(&dir.path().join("db")));
    let run = |line: &str| limited(dir.path(), "unlimited", line);
    let cluster = "default=http://localhost:2380,b=http://localhost:2,c=http://localhost:3";
    assert_eq!(run(&format!("snapshot restore saved --skip-hash-check --initial-cluster {cluster}")), Ok(()));
    let said = run("export --data-dir default.graven --to e").expect_err("there are others");
    assert!(said.contains("b (") && said.contains("--force-new-cluster"), "{said}");
    assert_eq!(run("export --data-dir default.graven --to e --force-new-cluster"), Ok(()));
    assert_eq!(run("import --from e --data-dir alone"), Ok(()));
}
