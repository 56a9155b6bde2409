//! The libFuzzer target. `GRAVEN_PARSER` selects the parser, and `GRAVEN_CORPUS` names a directory for its examples.

#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use fuzz::{ALL, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("GRAVEN_PARSER").unwrap_or_default();
    let names: Vec<_> = ALL.iter().map(|target| target.name).collect();
    let target = ALL.iter().find(|target| target.name == name);
    target.unwrap_or_else(|| panic!("no parser is called {name:?}; there are {}", names.join(", ")))
});

fn write_examples() {
    let examples = (TARGET.examples)();
    let Some(corpus) = std::env::var_os("GRAVEN_CORPUS").map(PathBuf::from) else { return };
    for (number, example) in examples.iter().enumerate() {
        std::fs::write(corpus.join(format!("example-{number}")), example).expect("the corpus can be written");
    }
}

libfuzzer_sys::fuzz_target!(init: write_examples(), |input: &[u8]| (TARGET.feed)(input));
