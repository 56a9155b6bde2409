//! Re-exports.

use std::path::PathBuf;

use crate::{code_lines, product, relative, root, words};

/// The library's users cannot name the crate that defines these items, and this file has their documentation.
const ONLY_REEXPORTING: [&str; 1] = ["engine/library/src/server.rs"];

/// A piece of code that ends with `;`, or with a brace outside of a `use`.
#[derive(Default)]
struct Statement {
    attributes: String,
    code: String,
}

impl Statement {
    fn is_use(&self) -> bool {
        words(&self.code).find(|word| !["pub", "crate", "super"].contains(word)) == Some("use")
    }
}

fn statements(text: &str) -> Vec<Statement> {
    let mut found = Vec::new();
    let mut current = Statement::default();
    let mut open_brackets = 0;
    for line in code_lines(text) {
        let mut code = line;
        while open_brackets > 0 || code.starts_with("#[") || code.starts_with("#![") {
            let end = code.find(|character| {
                open_brackets += i32::from(character == '[') - i32::from(character == ']');
                character == ']' && open_brackets == 0
            });
            let (attribute, rest) = code.split_at(end.map_or(code.len(), |end| end + 1));
            current.attributes += attribute;
            code = rest.trim_start();
            if end.is_none() {
                break;
            }
        }
        current.code += code.split(" //").next().unwrap_or_default();
        if current.code.ends_with(';') || (current.code.ends_with(['{', '}']) && !current.is_use()) {
            found.push(std::mem::take(&mut current));
        }
    }
    found
}

/// The files that have nothing but `use`. Declaring submodules is a job, so a `mod.rs` that does so may pass on their
/// items; a module of tests does not count.
fn only_reexporting(sources: &[(PathBuf, String)]) -> Vec<String> {
    let modules = sources.iter().filter(|(path, _)| !path.ends_with("lib.rs"));
    let found = modules.filter(|(_, text)| {
        let mut statements = statements(text);
        statements.retain(|statement| !statement.attributes.contains("#[cfg(test)]"));
        !statements.is_empty() && statements.iter().all(Statement::is_use)
    });
    found.map(|(path, _)| relative(path)).collect()
}

#[test]
fn no_file_only_reexports() {
    assert_eq!(only_reexporting(&product()), ONLY_REEXPORTING);
}

fn made_up(files: &[(&str, &str)]) -> Vec<(PathBuf, String)> {
    files.iter().map(|(name, text)| (root().join(name), (*text).to_owned())).collect()
}

#[test]
fn finds_files_that_only_reexport() {
    let sources = made_up(&[
        ("src/lib.rs", "pub use state::*;\n"),
        ("src/folder/mod.rs", "mod inner;\npub use inner::Inner;\n"),
        ("src/function.rs", "pub use state::*;\npub fn f() {}\n"),
        (
            "src/planted.rs",
            "//! Words.\n#[doc(inline)]\npub use state::{\nA,\nB,\n};\npub(crate) use a::b; // why\n",
        ),
        ("src/tested/mod.rs", "pub use state::*;\n#[cfg(test)]\nmod tests;\n"),
    ]);
    assert_eq!(only_reexporting(&sources), ["src/planted.rs", "src/tested/mod.rs"]);
}
