//! A file has one introduction, at its top.

use std::path::PathBuf;

use crate::{product, relative, root};

/// The comments at the top level that stand alone between blank lines, as `file:line`. Such a comment belongs to no
/// item, so it introduces a second job.
fn second_introductions(sources: &[(PathBuf, String)]) -> Vec<String> {
    let is_plain_comment = |line: &str| line == "//" || line.starts_with("// ");
    let mut found = Vec::new();
    for (path, text) in sources {
        let mut line = 1;
        for paragraph in text.split("\n\n") {
            if paragraph.lines().next().is_some() && paragraph.lines().all(is_plain_comment) {
                found.push(format!("{}:{line}", relative(path)));
            }
            line += paragraph.matches('\n').count() + 2;
        }
    }
    found
}

#[test]
fn no_file_has_a_second_introduction() {
    assert_eq!(
        second_introductions(&product()),
        [""; 0],
        "split the file, or move the text to its introduction or to an item"
    );
}

#[test]
fn finds_only_comments_that_belong_to_no_item() {
    let find = |text: &str| second_introductions(&[(root().join("planted.rs"), text.to_owned())]);
    let joined = "//! Reads.\n\nfn read() {}\n\n// Writes.\n//\n// Details.\n\n/// Appends.\nfn write() {}\n";
    assert_eq!(find(joined), ["planted.rs:5"]);
    for text in [
        "//! Reads.\n//!\n//! Details.\n\nfn read() {}\n",
        "fn read() {}\n\n// A reason.\nfn write() {}\n",
        "fn read() {\n    open();\n\n    // A step.\n\n    close();\n}\n",
    ] {
        assert_eq!(find(text), [""; 0], "{text}");
    }
}
