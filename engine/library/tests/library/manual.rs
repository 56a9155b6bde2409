//! The tables of the manual name every option and every error, and the front page names files that exist.

use std::collections::BTreeSet;
use std::path::Path;

const MANUAL: &str = include_str!("../../manual.txt");
const FRONT_PAGE: &str = include_str!("../../README.md");

/// The names in the first column of the table that has this header.
fn listed(header: &str) -> BTreeSet<&'static str> {
    let rows =
        MANUAL.lines().skip_while(|line| !line.starts_with(header)).take_while(|line| !line.is_empty());
    rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2)).collect()
}

fn first_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap()
}

/// The public methods of `Options` that set something.
pub(crate) fn option_names() -> impl Iterator<Item = &'static str> {
    let items =
        include_str!("../../src/options.rs").split("\n\n").filter(|item| !item.contains("#[doc(hidden)]"));
    let functions = items.filter_map(|item| item.split_once("pub fn ")).map(|(_, function)| function);
    functions.filter(|function| function.contains("mut self")).map(first_word)
}

#[test]
fn every_option_is_listed() {
    assert_eq!(listed("| option |"), option_names().collect());
}

#[test]
fn every_error_is_listed() {
    let lines = include_str!("../../src/error.rs").lines().skip_while(|line| *line != "pub enum Error {");
    let items = lines.take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    let variants = items.filter(|item| item.starts_with(char::is_uppercase)).map(first_word);
    assert_eq!(listed("| error |"), variants.collect());
}

#[test]
fn the_paths_of_the_front_page_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let spans = FRONT_PAGE.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let paths: Vec<_> =
        spans.filter(|span| span.starts_with("engine/") || span.starts_with("wal/")).collect();
    assert!(paths.contains(&"engine/library/src/member/commit.rs"), "{paths:?}");
    let missing: Vec<_> = paths.into_iter().filter(|path| !root.join(path).exists()).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
