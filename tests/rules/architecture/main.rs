//! Rules about the structure of the workspace, checked against its manifests and sources.

mod crates;
mod exports;
mod faults;
mod introductions;
mod modules;
mod orphans;
mod sources;
mod test_rules;
mod thresholds;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests crate is in the workspace").to_owned()
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).expect("below the root").display().to_string()
}

/// Writes a file of a made-up package.
fn write(package: &Path, name: &str, text: &str) {
    let path = package.join(name);
    fs::create_dir_all(path.parent().expect("a file has a parent")).expect("a directory");
    fs::write(path, text).expect("a file");
}

/// The directories of the workspace's members, relative to the root.
fn members() -> Vec<String> {
    let manifest = read("Cargo.toml");
    let list = manifest.split("\nmembers = [").nth(1).and_then(|rest| rest.split(']').next());
    list.expect("a list of members").split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The members that production code comes from. The others only test, and may depend on anything.
fn product_members() -> Vec<String> {
    members().into_iter().filter(|member| !member.starts_with("tests")).collect()
}

/// The Rust files below a directory, which may be missing.
fn rust_files(dir: &Path) -> Vec<PathBuf> {
    files_ending_in("rs", dir)
}

fn files_ending_in(ending: &str, dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() && !path.ends_with("target") {
            files.extend(files_ending_in(ending, &path));
        } else if path.extension().is_some_and(|extension| extension == ending) {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The lines of a source that are not comments.
fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.starts_with("//"))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// A source without its trailing `#[cfg(test)] mod name { .. }`.
fn without_tests(text: &str) -> &str {
    let mut starts = text.match_indices("\n#[cfg(test)]\n").map(|(at, _)| at);
    let opens_module = |at: &usize| {
        let item = text[*at..].lines().skip(2).find(|line| !line.starts_with(['#', ' ', ')']));
        item.is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
    };
    &text[..starts.find(opens_module).unwrap_or(text.len())]
}

/// The sources below a directory that a release build compiles, each without its tests.
fn production_sources(dir: &Path) -> Vec<(PathBuf, String)> {
    let sources: Vec<_> = rust_files(dir).into_iter().map(|path| (read(&path), path)).collect();
    assert!(!sources.is_empty(), "no sources in {}", dir.display());
    let mut test_modules = Vec::new();
    for (text, path) in &sources {
        for declaration in text.split("#[cfg(test)]\n").skip(1) {
            let item = declaration.lines().find(|line| !line.starts_with('#'));
            if let Some(name) = item.and_then(|line| line.split("mod ").nth(1)?.strip_suffix(';')) {
                test_modules.push(child_directory(path).join(name));
            }
        }
    }
    let is_test = |path: &Path| test_modules.iter().any(|module| path.with_extension("").starts_with(module));
    let production = sources.iter().filter(|(_, path)| !is_test(path));
    production.map(|(text, path)| (path.clone(), without_tests(text).to_owned())).collect()
}

/// The sources below a directory of the workspace, whole.
fn with_tests(dir: &str) -> Vec<(PathBuf, String)> {
    rust_files(&root().join(dir)).into_iter().map(|path| (path.clone(), read(path))).collect()
}

/// The sources of the product, without their tests.
fn product() -> Vec<(PathBuf, String)> {
    product_members().iter().flat_map(|member| production_sources(&root().join(member).join("src"))).collect()
}

/// The directory of the modules that a file declares.
fn child_directory(file: &Path) -> PathBuf {
    match ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name)) {
        true => file.parent().expect("a file has a parent").to_owned(),
        false => file.with_extension(""),
    }
}
