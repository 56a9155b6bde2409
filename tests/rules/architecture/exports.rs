//! Re-exports, and the `deprecated` modules that keep released items working.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{code_lines, product, relative, root, words};

const NO_FILES: [&str; 0] = [];

/// The library's users cannot name the crate that defines these items, and this file has their documentation.
const ONLY_REEXPORTING: [&str; 1] = ["engine/library/src/server.rs"];

fn is_deprecated(path: &Path) -> bool {
    relative(path).split('/').any(|part| part == "deprecated" || part == "deprecated.rs")
}

/// A piece of code that ends with `;`, or with a brace outside of a `use`.
#[derive(Default)]
struct Statement {
    attributes: String,
    code: String,
}

impl Statement {
    /// The first word after the visibility, and the word after it.
    fn keyword_and_name(&self) -> (&str, &str) {
        let mut words = words(&self.code).skip_while(|word| ["pub", "crate", "super"].contains(word));
        (words.next().unwrap_or_default(), words.next().unwrap_or_default())
    }

    fn is_use(&self) -> bool {
        self.keyword_and_name().0 == "use"
    }

    fn declared_type(&self) -> Option<&str> {
        let (keyword, name) = self.keyword_and_name();
        ["struct", "enum", "trait", "type"].contains(&keyword).then_some(name)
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

/// The files that use a `deprecated` module other than by re-exporting from it.
///
/// The compiler reports each use of an item with `#[deprecated]`, so for those it is enough that no file turns its
/// warning off. A type without the attribute is found by its name, unless the product has a type of the same name.
fn users_of_deprecated(sources: &[(PathBuf, String)]) -> Vec<String> {
    let parsed = sources.iter().map(|(path, text)| (path, statements(text)));
    let (old, current): (Vec<_>, Vec<_>) = parsed.partition(|(path, _)| is_deprecated(path));
    let unmarked = old.iter().flat_map(|(_, all)| all).filter(|one| !one.attributes.contains("#[deprecated"));
    let mut old_types: BTreeSet<_> =
        unmarked.filter(|one| one.code.starts_with("pub ")).filter_map(Statement::declared_type).collect();
    for name in current.iter().flat_map(|(_, all)| all).filter_map(Statement::declared_type) {
        old_types.remove(name);
    }
    let uses_deprecated = |statement: &Statement| {
        let Statement { attributes, code } = statement;
        let lints = attributes.replace(' ', "");
        let is_silenced = lints.contains("(deprecated") || lints.contains(",deprecated");
        if code.starts_with("pub use ") || code.ends_with("mod deprecated;") {
            // An inner attribute applies to the whole file.
            return attributes.split('#').any(|one| one.starts_with('!') && one.contains("deprecated"));
        }
        let names_module =
            code.contains("deprecated::") || (statement.is_use() && code.contains("deprecated"));
        is_silenced
            || names_module
            || (statement.is_use() && words(code).any(|word| old_types.contains(word)))
    };
    let users = current.iter().filter(|(_, all)| all.iter().any(uses_deprecated));
    users.map(|(path, _)| relative(path)).collect()
}

/// The files that have nothing but `use`. Declaring submodules is a job, so a `mod.rs` that does so may pass on their
/// items; a module of tests does not count.
fn only_reexporting(sources: &[(PathBuf, String)]) -> Vec<String> {
    let modules = sources.iter().filter(|(path, _)| !is_deprecated(path) && !path.ends_with("lib.rs"));
    let found = modules.filter(|(_, text)| {
        let mut statements = statements(text);
        statements.retain(|statement| !statement.attributes.contains("#[cfg(test)]"));
        !statements.is_empty() && statements.iter().all(Statement::is_use)
    });
    found.map(|(path, _)| relative(path)).collect()
}

#[test]
fn deprecated_items_are_in_deprecated_modules() {
    let mut sources = product();
    sources.retain(|(path, text)| {
        !is_deprecated(path) && code_lines(text).any(|line| line.contains("#[deprecated"))
    });
    assert_eq!(sources.iter().map(|(path, _)| relative(path)).collect::<Vec<_>>(), NO_FILES);
}

#[test]
fn the_product_uses_nothing_from_deprecated_modules() {
    assert_eq!(users_of_deprecated(&product()), NO_FILES);
}

#[test]
fn no_file_only_reexports() {
    assert_eq!(only_reexporting(&product()), ONLY_REEXPORTING);
}

fn made_up(files: &[(&str, &str)]) -> Vec<(PathBuf, String)> {
    files.iter().map(|(name, text)| (root().join(name), (*text).to_owned())).collect()
}

#[test]
fn finds_uses_of_deprecated_modules() {
    let with = |text| {
        users_of_deprecated(&made_up(&[
            ("src/deprecated/mod.rs", "#![allow(deprecated)]\npub struct Old;\npub struct Parts {\n}\n"),
            ("src/deprecated/a.rs", "use crate::deprecated::Old;\n#[deprecated] pub type Sender = Old;\n"),
            ("src/parts.rs", "pub(crate) struct Parts;\n"),
            ("src/user.rs", text),
        ]))
    };
    for allowed in [
        "#[allow(deprecated)]\nmod deprecated;\npub use deprecated::*;\n",
        "#[expect(\ndeprecated,\nreason = \"\"\n)]\npub use crate::deprecated::{\nOld,\nSender,\n};\n",
        "// crate::deprecated::Old\nuse crate::parts::Parts;\nuse std::sync::mpsc::Sender;\n",
    ] {
        assert_eq!(with(allowed), NO_FILES, "{allowed}");
    }
    for planted in [
        "use crate::deprecated::Parts;\n",
        "use crate::{\ndeprecated,\n};\n",
        "pub(crate) use crate::deprecated::*;\n",
        "fn f(old: crate::deprecated::Parts) {}\n",
        "use crate::{\nOld,\n};\n",
        "#[expect(deprecated, reason = \"\")]\nfn f(sender: crate::Sender) {}\n",
        "#![allow(unused, deprecated)]\npub use crate::Sender;\n",
    ] {
        assert_eq!(with(planted), ["src/user.rs"], "{planted}");
    }
}

#[test]
fn finds_files_that_only_reexport() {
    let sources = made_up(&[
        ("src/lib.rs", "pub use state::*;\n"),
        ("src/deprecated.rs", "pub use state::*;\n"),
        ("src/folder/mod.rs", "mod inner;\npub use inner::Inner;\n"),
        ("src/function.rs", "pub use state::*;\npub fn f() {}\n"),
        (
            "src/planted.rs",
            "//! Words.\n#[doc(hidden)]\npub use state::{\nA,\nB,\n};\npub(crate) use a::b; // why\n",
        ),
        ("src/tested/mod.rs", "pub use state::*;\n#[cfg(test)]\nmod tests;\n"),
    ]);
    assert_eq!(only_reexporting(&sources), ["src/planted.rs", "src/tested/mod.rs"]);
}
