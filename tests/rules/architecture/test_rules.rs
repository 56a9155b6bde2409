//! Rules for tests, which keep them from depending on the speed of the machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{code_lines, read, relative, root, rust_files, with_tests, words, write};

const TIMED: &str = "#[ignore = \"timed: run by .ci/run timed\"]";
const LONG: &str = "#[ignore = \"long: run by .ci/run full\"]";

/// The reasons to catch a panic, each with its files. Trying a test again is not among them.
const CATCHING_PANICS: &[(&str, &[&str])] = &[
    (
        "a planted fault must be found, and a failed assertion finds it",
        &[
            "engine/library/tests/library/model/transactions.rs",
            "engine/library/tests/library/workload.rs",
            "engine/src/btree/tests/readers.rs",
            "engine/src/btree/tests/swap.rs",
            "engine/src/mvcc/compression/tests/mod.rs",
            "engine/src/tests/exclusive.rs",
            "engine/src/tests/schedules.rs",
            "engine/tests/store/fault_tests/readers.rs",
            "engine/tests/store/model/canaries.rs",
            "replication/src/driver/tests/scheduler.rs",
            "replication/src/simulation/canaries.rs",
            "replication/src/simulation/witness.rs",
            "replication/src/startup/tests.rs",
            "server/net/front/tests/front/schedules.rs",
            "server/src/simulation/tests/failover.rs",
            "server/src/simulation/tests/replicas.rs",
            "server/src/simulation/tests/witness_promise.rs",
            "server/src/simulation/tests/witness_rules.rs",
            "wal/tests/log/crash/mod.rs",
            "wal/tests/log/handoff.rs",
        ],
    ),
    (
        "the test fails with the seed or the input that caused the panic",
        &[
            "engine/formats/bolt/tests/bolt/corruption.rs",
            "engine/src/btree/tests/forged.rs",
            "engine/tests/store/campaign.rs",
            "server/src/simulation/mistakes/mod.rs",
            "server/src/simulation/mod.rs",
            "tests/system/parsers.rs",
        ],
    ),
    (
        "the panic poisons the library's store, so that no other thread waits forever",
        &["engine/state/src/local/queue.rs", "engine/state/src/local/tasks.rs"],
    ),
    ("later jobs still need the thread", &["wal/threads/src/job_queue.rs", "wal/threads/src/pool.rs"]),
    (
        "the panic is the behavior under test",
        &[
            "engine/library/tests/library/transactions/exclusive.rs",
            "engine/state/src/local/tests/faults.rs",
            "server/src/apply/tests.rs",
        ],
    ),
    (
        "`h2`, the reference, fails its own debug assertions on some input",
        &["server/net/http2/tests/http2/differential/mod.rs"],
    ),
];

/// Whether a file is a module of this name, or lies in one. The name of a test target is no part of its tests' names.
fn is_in_module(file: &Path, module: &str) -> bool {
    let mut modules = file.ancestors().take_while(|path| !path.join("Cargo.toml").exists());
    modules.any(|path| {
        let is_target = path
            .parent()
            .is_some_and(|dir| dir.ends_with("tests") && dir.with_file_name("Cargo.toml").exists());
        path.file_stem().is_some_and(|name| name == module) && !is_target
    })
}

/// The tests of a file that have the attribute outside of a module of this name, or lack it inside one.
fn misplaced_tests(file: &Path, module: &str, attribute: &str) -> Vec<String> {
    let is_whole_file = is_in_module(file, module);
    let opening_line = format!("mod {module} {{");
    let text = read(file);
    let mut misplaced = Vec::new();
    if !is_whole_file && !text.contains(&opening_line) && !text.contains(attribute) {
        return misplaced;
    }
    let mut attributes = Vec::new();
    // The line that closes the inline module, while inside it.
    let mut closing_line = None;
    for line in text.lines() {
        let code = line.trim_start();
        if code.starts_with("#[") {
            attributes.push(code);
        } else if code.starts_with("//") {
            continue;
        } else if code.ends_with(&opening_line) {
            closing_line = Some(format!("{}}}", &line[..line.len() - code.len()]));
        } else if closing_line.as_deref() == Some(line) {
            closing_line = None;
        } else if let Some(name) = words(code).skip_while(|word| *word != "fn").nth(1) {
            let is_test = attributes.iter().any(|one| *one == "#[test]" || one.starts_with("#[tokio::test"));
            if is_test && attributes.contains(&attribute) != (is_whole_file || closing_line.is_some()) {
                misplaced.push(name.to_owned());
            }
            attributes.clear();
        }
    }
    misplaced
}

/// `.ci/run` selects tests by both, so a test with only one of them would run in the wrong step, or never.
#[test]
fn timed_and_long_tests_have_both_the_module_and_the_attribute() {
    let files = rust_files(&root());
    for (module, attribute) in [("timed", TIMED), ("long", LONG)] {
        let found = files.iter().map(|file| (relative(file), misplaced_tests(file, module, attribute)));
        assert_eq!(found.filter(|(_, tests)| !tests.is_empty()).collect::<Vec<_>>(), [], "{module}");
    }
}

#[test]
fn finds_timed_tests_without_the_module_or_the_attribute() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "Cargo.toml", "");
    let found = |name: &str, text: &str| {
        write(dir.path(), name, text);
        misplaced_tests(&dir.path().join(name), "timed", TIMED)
    };
    let tests = format!(
        "#[test]\n{TIMED}\nfn marked() {{}}\n#[tokio::test]\nasync fn plain() {{}}\nfn helper() {{}}\n"
    );
    for name in ["src/timed.rs", "src/timed/inner.rs", "src/tests/timed.rs", "tests/all/timed/mod.rs"] {
        assert_eq!(found(name, &tests), ["plain"], "{name}");
    }
    for name in ["src/lib.rs", "src/untimed.rs", "tests/timed.rs", "tests/timed/main.rs"] {
        assert_eq!(found(name, &tests), ["marked"], "{name}");
    }
    assert_eq!(
        found("src/lib.rs", &format!("    mod timed {{\n{tests}    }}\n{tests}")),
        ["plain", "marked"]
    );
}

fn catching_panics(sources: &[(PathBuf, String)]) -> BTreeSet<String> {
    let catches = |text: &str| {
        text.contains("catch_unwind") && code_lines(text).flat_map(words).any(|word| word == "catch_unwind")
    };
    sources.iter().filter(|(_, text)| catches(text)).map(|(path, _)| relative(path)).collect()
}

#[test]
fn panics_are_caught_only_for_the_listed_reasons() {
    let mut found = catching_panics(&with_tests(""));
    assert!(found.remove(file!()), "the check does not find its own text");
    for (reason, files) in CATCHING_PANICS {
        for file in *files {
            assert!(found.remove(*file), "{file} catches no panic, but is listed under: {reason}");
        }
    }
    assert_eq!(found, BTreeSet::new());
}

#[test]
fn finds_a_caught_panic() {
    let sources =
        [("retry.rs", "use std::panic::catch_unwind as attempt;\n"), ("comment.rs", "// catch_unwind\n")];
    let sources = sources.map(|(name, text)| (root().join(name), text.to_owned()));
    assert_eq!(catching_panics(&sources), BTreeSet::from(["retry.rs".to_owned()]));
}
