//! Only two environment variables select the seeds of tests, scripts and workflows.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::{relative, root, words};

const ALLOWED: [&str; 2] = ["GRAVEN_SEED", "GRAVEN_SEEDS"];
const SKIPPED_DIRS: [&str; 3] = [".git", "target", "node_modules"];

/// The files below a directory. Links are left out, because they lead to files that are listed anyway.
fn all_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("a readable directory") {
        let entry = entry.expect("a readable entry");
        let kind = entry.file_type().expect("a file type");
        let path = entry.path();
        if kind.is_file() {
            files.push(path);
        } else if kind.is_dir() && !SKIPPED_DIRS.iter().any(|name| path.ends_with(name)) {
            files.extend(all_files(&path));
        }
    }
    files
}

/// Whether a word of a line names an environment variable for seeds. A constant is neither quoted nor expanded.
fn is_seed_variable(word: &str, line: &str) -> bool {
    let has_part = |wanted: &str| word.split('_').any(|part| part == wanted);
    let names_seeds = has_part("SEED") || has_part("SEEDS");
    if word.starts_with("GRAVEN_") {
        return names_seeds || has_part("FIRST");
    }
    let uses = [format!("\"{word}\""), format!("'{word}'"), format!("${word}"), format!("${{{word}")];
    names_seeds && uses.iter().any(|text| line.contains(text))
}

fn other_seed_variables(text: &str) -> BTreeSet<&str> {
    let lines = text.lines().filter(|line| line.contains("SEED") || line.contains("FIRST"));
    let variables = lines.flat_map(|line| words(line).filter(|word| is_seed_variable(word, line)));
    variables.filter(|name| !ALLOWED.contains(name)).collect()
}

#[test]
fn no_other_variable_selects_seeds() {
    let mut found = Vec::new();
    for path in all_files(&root()) {
        // Archives and pictures are not text.
        let Ok(text) = fs::read_to_string(&path) else { continue };
        found.extend(other_seed_variables(&text).iter().map(|name| format!("{}: {name}", relative(&path))));
    }
    let (planted, others): (Vec<_>, Vec<_>) = found.iter().partition(|line| line.starts_with(file!()));
    assert!(!planted.is_empty(), "the check does not find its own text");
    assert!(others.is_empty(), "use `test_size::seeds` or `test_size::seed` instead of {others:#?}");
}

#[test]
fn finds_another_seed_variable() {
    for (text, name) in [
        ("let seed = variable(\"BACKUP_SEED\").unwrap_or(1);", "BACKUP_SEED"),
        ("seed = os.environ['SEED']", "SEED"),
        ("trial --runs \"${TRIAL_SEEDS:-20}\"", "TRIAL_SEEDS"),
        ("//! `GRAVEN_HTTP2_SEEDS` is the number of seeds.", "GRAVEN_HTTP2_SEEDS"),
        ("GRAVEN_HTTP2_FIRST=7 GRAVEN_SEEDS=1 cargo test", "GRAVEN_HTTP2_FIRST"),
    ] {
        assert_eq!(other_seed_variables(text), BTreeSet::from([name]));
    }
    let allowed =
        "const FIRST_SEED: u64 = 1;\nprintln!(\"{FIRST_SEED}\");\nGRAVEN_SEED=${GRAVEN_SEED:-1} run\n";
    assert_eq!(other_seed_variables(allowed), BTreeSet::new());
}
