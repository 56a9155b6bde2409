//! Timed and long tests are marked so that the gate runs them in their steps.

use std::path::Path;

use crate::{read, relative, root, rust_files, words, write};

const TIMED: &str = "#[ignore = \"timed: run by .ci/run timed\"]";
const LONG: &str = "#[ignore = \"long: run by .ci/run long\"]";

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
