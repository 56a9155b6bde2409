//! Every source file is compiled by some target.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::{child_directory, code_lines, members, read, root, rust_files, write};

/// The root files of a package's targets.
fn target_roots(package: &Path) -> Vec<PathBuf> {
    let mut roots = ["build.rs", "src/lib.rs", "src/main.rs"].map(|name| package.join(name)).to_vec();
    for dir in ["src/bin", "tests", "benches", "examples"] {
        for entry in fs::read_dir(package.join(dir)).into_iter().flatten() {
            let path = entry.expect("a readable entry").path();
            roots.push(if path.is_dir() { path.join("main.rs") } else { path });
        }
    }
    let manifest = read(package.join("Cargo.toml"));
    let paths = manifest.lines().filter_map(|line| line.strip_prefix("path = \"")?.strip_suffix('"'));
    roots.extend(paths.map(|path| package.join(path)));
    roots.retain(|root| root.extension().is_some_and(|extension| extension == "rs"));
    roots
}

/// The files that the roots reach through `mod name;` and `#[path]`.
fn reachable(roots: Vec<PathBuf>) -> BTreeSet<PathBuf> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<_> = roots.into_iter().map(|root| (root, true)).collect();
    while let Some((file, is_root)) = pending.pop() {
        let Ok(file) = file.canonicalize() else { continue };
        if !reached.insert(file.clone()) {
            continue;
        }
        let dir = file.parent().expect("a file has a parent");
        let children = if is_root { dir.to_owned() } else { child_directory(&file) };
        let mut explicit = None;
        for line in code_lines(&read(&file)).map(|line| line.split(" //").next().unwrap_or_default()) {
            if line.starts_with("#[path") {
                explicit = line.split('"').nth(1).map(|path| dir.join(path));
            } else if let [.., "mod", name] = line.split(' ').collect::<Vec<_>>()[..]
                && let Some(name) = name.strip_suffix(';')
            {
                let implicit = vec![children.join(format!("{name}.rs")), children.join(name).join("mod.rs")];
                let paths = explicit.take().map_or(implicit, |path| vec![path]);
                pending.extend(paths.into_iter().map(|path| (path, false)));
            }
        }
    }
    reached
}

fn orphans(packages: &[PathBuf]) -> Vec<PathBuf> {
    let reached = reachable(packages.iter().flat_map(|package| target_roots(package)).collect());
    let dirs = ["src", "trials", "rules", "system", "tests", "benches", "examples"];
    let files = packages.iter().flat_map(|package| dirs.map(|dir| rust_files(&package.join(dir)))).flatten();
    files.filter(|path| !reached.contains(&path.canonicalize().expect("it was listed"))).collect()
}

#[test]
fn every_source_belongs_to_a_module() {
    let packages: Vec<_> = members().iter().map(|member| root().join(member)).collect();
    assert_eq!(orphans(&packages), [] as [PathBuf; 0]);
}

#[test]
fn finds_files_that_no_module_declares() {
    let dir = tempfile::tempdir().expect("a directory");
    let package = dir.path();
    write(package, "Cargo.toml", "[package]\n");
    write(
        package,
        "src/lib.rs",
        "mod plain;\n    pub(crate) mod folder;\n#[path = \"other/named.rs\"]\nmod by_path; // why\n// mod commented;\n\
         const FILES: [&str; 1] = [\n    \"quoted.rs\",\n];\n",
    );
    write(package, "src/plain.rs", "#[cfg(test)]\nmod tests;\n");
    write(package, "src/folder/mod.rs", "mod inner;\n");
    write(package, "tests/two/main.rs", "mod part;\n");
    for name in ["src/plain/tests.rs", "src/folder/inner.rs", "src/other/named.rs", "tests/two/part.rs"] {
        write(package, name, "");
    }
    assert_eq!(orphans(&[package.to_owned()]), [] as [PathBuf; 0]);

    let planted = ["src/commented.rs", "src/folder/forgotten.rs", "src/quoted.rs", "tests/two/forgotten.rs"];
    planted.iter().for_each(|name| write(package, name, ""));
    assert_eq!(orphans(&[package.to_owned()]), planted.map(|name| package.join(name)));
}
