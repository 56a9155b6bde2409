//! The direction of the crates, and what each of them must not know, read off manifests and sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests crate lies in the workspace").to_owned()
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(&next).unwrap_or_else(|e| panic!("{}: {e}", next.display())) {
            let path = entry.expect("a readable entry").path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|ext| ext == "rs") {
                found.push(path);
            }
        }
    }
    assert!(!found.is_empty(), "no sources under {}", dir.display());
    found.sort();
    found
}

/// The sources that the roots of crates reach: through `mod name;`, `#[path]`, and the lists of paths and names that
/// tests give to a macro.
fn reached(roots: Vec<PathBuf>) -> BTreeSet<PathBuf> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<(PathBuf, bool)> = roots.into_iter().map(|root| (root, true)).collect();
    while let Some((file, is_root)) = pending.pop() {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let file = file.canonicalize().expect("it was read just now");
        if !reached.insert(file.clone()) {
            continue;
        }
        let dir = file.parent().expect("a file lies in a folder");
        let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        // Modules of `mod.rs` and of a crate's root lie beside it, those of any other file in a folder of its name.
        let beside = is_root || stem == "mod";
        let below = if beside { dir.to_owned() } else { dir.join(stem) };
        let mut path = None;
        for line in text.lines().map(|line| line.split("//").next().unwrap_or_default().trim()) {
            let quoted = line.split('"').nth(1).filter(|quoted| quoted.ends_with(".rs"));
            match quoted.map(|quoted| dir.join(quoted)) {
                Some(named) if line.starts_with("#[path") => path = Some(named),
                Some(listed) if lists_a_module(line) => pending.push((listed, false)),
                _ => {}
            }
            let Some(name) = line.rsplit("mod ").next().and_then(|name| name.strip_suffix(';')) else {
                continue;
            };
            let declares = line.starts_with("mod ") || line.contains(" mod ");
            if !declares || !is_name(name) {
                continue;
            }
            match path.take() {
                Some(path) => pending.push((path, false)),
                None => {
                    pending.push((below.join(format!("{name}.rs")), false));
                    pending.push((below.join(name).join("mod.rs"), false));
                }
            }
        }
    }
    reached
}

/// `"path.rs" name,` and nothing else: a path in any other list is no module.
fn lists_a_module(line: &str) -> bool {
    let rest = line.strip_prefix('"').and_then(|line| line.split_once('"'));
    let name = rest.and_then(|(_, rest)| rest.strip_suffix(','));
    name.is_some_and(|name| name.starts_with(' ') && is_name(name.trim()))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// What cargo takes for the root of a program, a library, a test, a benchmark or an example of a package.
fn roots(package: &Path) -> Vec<PathBuf> {
    let mut roots: Vec<PathBuf> =
        ["build.rs", "src/lib.rs", "src/main.rs"].iter().map(|name| package.join(name)).collect();
    for folder in ["src/bin", "tests", "benches", "examples"] {
        let Ok(entries) = fs::read_dir(package.join(folder)) else { continue };
        for path in entries.map(|entry| entry.expect("a readable entry").path()) {
            roots.push(if path.is_dir() { path.join("main.rs") } else { path });
        }
    }
    let manifest = fs::read_to_string(package.join("Cargo.toml")).expect("a manifest");
    let named = manifest.lines().filter_map(|line| line.strip_prefix("path = \""));
    roots.extend(named.map(|rest| package.join(rest.trim_end_matches('"'))));
    roots.retain(|root| root.extension().is_some_and(|ext| ext == "rs") && root.exists());
    roots
}

/// Sources of packages that none of their roots, or of other packages', reaches.
fn orphans(packages: &[PathBuf]) -> Vec<PathBuf> {
    let reached = reached(packages.iter().flat_map(|package| roots(package)).collect());
    let folders = packages.iter().flat_map(|package| {
        ["src", "tests", "benches", "examples"].map(|folder| package.join(folder)).into_iter()
    });
    let all: BTreeSet<PathBuf> =
        folders.filter(|folder| has_sources(folder)).flat_map(|folder| sources(&folder)).collect();
    let canonical = |path: &PathBuf| path.canonicalize().expect("it was listed");
    all.into_iter().filter(|path| !reached.contains(&canonical(path))).collect()
}

fn has_sources(folder: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(folder) else { return false };
    entries.any(|entry| {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() { has_sources(&path) } else { path.extension().is_some_and(|ext| ext == "rs") }
    })
}

/// Names of the dependencies of `section` in a manifest.
fn dependencies(manifest: &Path, section: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(manifest).expect("a manifest");
    let mut current = String::new();
    let mut names = BTreeSet::new();
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[') {
            current = name.trim_end_matches(']').to_owned();
        } else if current == section && !line.is_empty() && !line.starts_with('#') {
            let name = line.split(['=', '.', ' ']).next().unwrap_or_default();
            names.insert(name.to_owned());
        }
    }
    names
}

/// Crates that only test the others, and may depend on all of them.
const OF_TESTS: [&str; 5] = ["tests", "tests/cluster", "tests/cluster/trials", "tests/fuzz", "tests/layer"];

/// Crate -> the crates of ours it may depend on.
fn allowed() -> BTreeMap<&'static str, &'static [&'static str]> {
    BTreeMap::from([
        ("engine", &["graven-mutants"] as &[_]),
        ("wal", &["graven-mutants"]),
        ("server/api", &[]),
        ("server/formats/bolt", &[]),
        ("server/formats/etcd", &["graven-bolt"]),
        ("server/support/spans", &[]),
        ("server/front", &["graven-spans", "graven-text", "graven-tls"]),
        ("replication", &["graven-mutants", "graven-wal"]),
        ("server/formats/files", &[]),
        ("server/backup", &["graven-api", "graven-engine", "graven-snapshot", "graven-text"]),
        ("server/support/discovery", &["graven-api", "graven-tls"]),
        ("server/peers", &["graven-front", "graven-replication", "graven-tls"]),
        (
            "server",
            &[
                "graven-api",
                "graven-backup",
                "graven-bolt",
                "graven-discovery",
                "graven-engine",
                "graven-etcd",
                "graven-files",
                "graven-front",
                "graven-mutants",
                "graven-peers",
                "graven-replication",
                "graven-snapshot",
                "graven-spans",
                "graven-text",
                "graven-wal",
            ],
        ),
        (
            "server/formats/snapshot",
            &[
                "graven-api",
                "graven-bolt",
                "graven-engine",
                "graven-files",
                "graven-replication",
                "graven-text",
                "graven-wal",
            ],
        ),
        ("bench/measure", &["graven-files", "graven-text", "graven-wal"]),
        ("bench", &["graven-api", "graven-engine", "graven-measure", "graven-tls", "graven-wal"]),
        ("tests/faults", &[]),
        ("server/support/text", &[]),
        ("server/support/tls", &[]),
        // The clients do not know the server.
        (
            "tools/ctl",
            &[
                "graven-api",
                "graven-backup",
                "graven-bench",
                "graven-bolt",
                "graven-discovery",
                "graven-engine",
                "graven-etcd",
                "graven-files",
                "graven-text",
                "graven-tls",
                "graven-replication",
                "graven-snapshot",
                "graven-wal",
            ],
        ),
        ("tools/disk/honesty", &["graven-measure", "graven-wal"]),
        // graven-disk measures what a server reaches on a disk: with the server itself, and with graven-bench's load.
        ("tools/disk", &["graven-bench", "graven-honesty", "graven-measure", "graven-server", "graven-wal"]),
        // The programs, each a few lines.
        ("tools", &["graven-ctl", "graven-disk"]),
        // Man pages and completions of all programs.
        ("tools/package", &["graven-bench", "graven-ctl", "graven-disk", "graven-server"]),
    ])
}

#[test]
fn crates_depend_downwards_only() {
    for (krate, allowed) in allowed() {
        let named = dependencies(&root().join(krate).join("Cargo.toml"), "dependencies");
        for name in named.iter().filter(|name| name.starts_with("graven-")) {
            assert!(allowed.contains(&name.as_str()), "{krate} depends on {name}");
        }
    }
}

#[test]
fn only_tests_can_plant_mutants() {
    for krate in allowed().into_keys().chain(OF_TESTS).chain(["."]) {
        let manifest = fs::read_to_string(root().join(krate).join("Cargo.toml")).expect("a manifest");
        let mut sections = manifest.split("\n[").filter(|section| section.contains("planting\""));
        assert!(sections.all(|section| section.starts_with("dev-dependencies]")), "{krate}");
    }
}

#[test]
fn members_of_the_workspace_are_the_ones_checked() {
    let text = fs::read_to_string(root().join("Cargo.toml")).expect("the root manifest");
    let line = text.lines().find(|line| line.starts_with("members = ")).expect("a list of members");
    let members: BTreeSet<_> = line.split('"').skip(1).step_by(2).collect();
    let mut checked: BTreeSet<_> = allowed().into_keys().collect();
    checked.extend(OF_TESTS);
    assert_eq!(members, checked);
}

#[test]
fn every_source_belongs_to_a_module() {
    let packages: Vec<PathBuf> =
        allowed().into_keys().chain(OF_TESTS).map(|krate| root().join(krate)).collect();
    let orphans = orphans(&packages);
    assert!(orphans.is_empty(), "no module names these: {orphans:?}");
}

/// In a package of its own: modules declared in every way there is, and four files that nobody declares.
#[test]
fn a_file_that_no_module_names_is_found() {
    let dir = tempfile::tempdir().expect("a folder");
    let put = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("below the folder")).expect("a folder");
        fs::write(path, text).expect("a file");
    };
    put("Cargo.toml", "[package]\n");
    put(
        "src/lib.rs",
        "mod plain;\n    pub(crate) mod folder;\n#[path = \"other/named.rs\"]\nmod by_path; // why\n// mod commented;\n\
         const FILES: [&str; 1] = [\n    \"quoted.rs\",\n];\n",
    );
    put("src/plain.rs", "#[cfg(test)]\nmod tests;\n");
    put("src/plain/tests.rs", "");
    put("src/folder/mod.rs", "mod inner;\n");
    put("src/folder/inner.rs", "");
    put("src/other/named.rs", "");
    put("tests/one.rs", "sources! {\n    \"../src/shared.rs\" shared,\n}\n");
    put("src/shared.rs", "");
    put("tests/two/main.rs", "mod part;\n");
    put("tests/two/part.rs", "");
    assert_eq!(orphans(&[dir.path().to_owned()]), [] as [PathBuf; 0]);

    let planted = ["src/commented.rs", "src/folder/forgotten.rs", "src/quoted.rs", "tests/two/forgotten.rs"];
    planted.iter().for_each(|name| put(name, "fn nobody_compiles_this() {}\n"));
    let expected: Vec<PathBuf> = planted.iter().map(|name| dir.path().join(name)).collect();
    assert_eq!(orphans(&[dir.path().to_owned()]), expected);
}

#[test]
fn crates_do_not_know_what_they_must_not() {
    let storage = &["raft", "prost", "tokio", "prometheus", "tonic", "h2", "tracing"][..];
    let cases = [
        ("engine", storage),
        ("wal", storage),
        ("replication", &["tokio", "prometheus", "tonic", "graven-engine", "graven-api"]),
        ("server/api", &["tokio", "raft", "h2", "tracing"]),
        ("server/front", &["raft", "graven-api", "prometheus"]),
    ];
    for (krate, forbidden) in cases {
        let named = dependencies(&root().join(krate).join("Cargo.toml"), "dependencies");
        for name in forbidden {
            assert!(!named.contains(*name), "{krate} must not know {name}");
        }
    }
}

#[test]
fn raft_stays_in_four_modules() {
    let allowed = ["node.rs", "ready.rs", "log.rs", "membership.rs"];
    for path in sources(&root().join("replication/src")) {
        let text = fs::read_to_string(&path).expect("a source");
        let uses = text.lines().any(|line| {
            let line = line.trim_start();
            !line.starts_with("//") && (line.starts_with("use raft") || line.contains("raft::"))
        });
        let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
        assert!(!uses || allowed.contains(&name), "{} uses raft-rs", path.display());
    }
}

/// The parts of the server, each above all that it uses. Those of one line don't know each other, and what is not named
/// here (settings, files, formats) uses none of these.
const SERVER: [&[&str]; 10] = [
    &["simulation"],
    &["run"],
    &["services", "transport"],
    &["gateway"],
    &["member"],
    &["apply"],
    &["upkeep"],
    &["auth"],
    &["alarm", "cluster", "compaction", "kv", "lease", "watch"],
    &["metrics"],
];

/// For each part of a crate (a file or folder of `src`), the others that it names.
fn arrows(src: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let part = |path: &Path| {
        let first = path.strip_prefix(src).expect("below src").iter().next().and_then(|name| name.to_str());
        first.expect("a name").trim_end_matches(".rs").to_owned()
    };
    let files = sources(src);
    let parts: BTreeSet<String> = files.iter().map(|path| part(path)).collect();
    let mut arrows: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files.iter().filter(|path| !path.ends_with("src/lib.rs") && !path.ends_with("src/main.rs")) {
        let text = fs::read_to_string(path).expect("a source");
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        // Modules right below the root may say `super` for it.
        let below_root = path.parent() == Some(src)
            || path.parent().and_then(Path::parent) == Some(src) && path.ends_with("mod.rs");
        let named = code.flat_map(|line| {
            let roots = ["crate::", "super::"].into_iter().take(if below_root { 2 } else { 1 });
            roots.flat_map(move |root| line.split(root).skip(1))
        });
        let named = named
            .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default());
        let own = part(path);
        let used = named.filter(|name| parts.contains(*name) && *name != own).map(str::to_owned);
        arrows.entry(own.clone()).or_default().extend(used);
    }
    arrows
}

/// A part that can be left when nothing of a circle is: what stays uses each other in one.
fn circle(mut arrows: BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    while let Some(ground) = arrows.iter().find(|(_, used)| used.is_empty()).map(|(part, _)| part.clone()) {
        arrows.remove(&ground);
        for used in arrows.values_mut() {
            used.remove(&ground);
        }
    }
    arrows.into_keys().collect()
}

#[test]
fn parts_of_the_server_use_only_what_is_below_them() {
    let floor = |part: &str| SERVER.iter().rev().position(|line| line.contains(&part)).map_or(0, |at| at + 1);
    let arrows = arrows(&root().join("server/src"));
    for part in SERVER.iter().flat_map(|line| line.iter()) {
        assert!(arrows.contains_key(*part), "server/src has no {part}");
    }
    for (part, used) in &arrows {
        for other in used {
            let (from, to) = (floor(part), floor(other));
            assert!(
                from > to || (from, to) == (0, 0),
                "server/src: {part} uses {other}, which is not below it"
            );
        }
    }
    assert_eq!(circle(arrows), [] as [String; 0], "these parts of server/src use each other in a circle");
}

/// State and rules are the same whoever asks.
#[test]
fn rules_and_state_know_no_rpc() {
    for part in ["apply", "auth", "cluster", "kv", "lease", "watch"] {
        for path in sources(&root().join("server/src").join(part)) {
            let text = fs::read_to_string(&path).expect("a source");
            let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
            let found = words.find(|word| ["Outcome", "Services", "Method", "HttpRequest"].contains(word));
            assert_eq!(found, None, "{}", path.display());
        }
    }
}

#[test]
fn circles_and_the_way_out_of_them_are_told_apart() {
    let dir = tempfile::tempdir().expect("a folder");
    let put = |name: &str, text: &str| {
        let path = dir.path().join("src").join(name);
        fs::create_dir_all(path.parent().expect("below the folder")).expect("a folder");
        fs::write(path, text).expect("a file");
    };
    put("top/mod.rs", "use super::left::Left;\nmod inner;\n");
    put("top/inner.rs", "use super::ground;\nuse crate::left;\n");
    put("left.rs", "// use crate::top;\nfn f(right: crate::right::Right) {}\n");
    put("right.rs", "use crate::ground::{Ground, top};\n");
    put("ground.rs", "");
    let src = dir.path().join("src");
    assert_eq!(arrows(&src)["top"], BTreeSet::from(["left".to_owned()]));
    assert_eq!(circle(arrows(&src)), [] as [String; 0]);
    put("right.rs", "use crate::left::Left;\n");
    assert_eq!(circle(arrows(&src)), ["left", "right", "top"]);
}

#[test]
fn apply_knows_no_clock_and_never_waits() {
    let apply = root().join("server/src/apply");
    let index = fs::read_to_string(apply.join("mod.rs")).expect("the folder's introduction");
    let lines: Vec<_> = index.lines().collect();
    let only_tests: Vec<_> = lines
        .windows(2)
        .filter(|pair| pair[0].starts_with("#[cfg(test)]"))
        .map(|pair| pair[1].trim_start_matches("pub(crate) ").to_owned())
        .collect();
    for path in sources(&apply) {
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        if only_tests.contains(&format!("mod {name};")) {
            continue;
        }
        let text = fs::read_to_string(&path).expect("a source");
        // Tests below the code may do as they like.
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for forbidden in [".await", "Instant::now", "SystemTime::now", "use rand", "thread::sleep"] {
            let found =
                code.lines().find(|line| !line.trim_start().starts_with("//") && line.contains(forbidden));
            assert!(found.is_none(), "{}: {}", path.display(), found.unwrap_or_default());
        }
    }
}

#[test]
fn unsafe_code_lives_in_named_files() {
    let named = ["engine/src/mmap.rs", "wal/src/io/uring.rs"];
    for krate in allowed().into_keys() {
        for path in sources(&root().join(krate).join("src")) {
            let text = fs::read_to_string(&path).expect("a source");
            let short =
                path.strip_prefix(root()).expect("below the root").to_str().unwrap_or_default().to_owned();
            let uses = text.lines().any(|line| {
                let line = line.trim_start();
                !line.starts_with("//")
                    && (line.contains("unsafe {")
                        || line.contains("unsafe fn")
                        || line.contains("unsafe impl"))
            });
            assert!(!uses || named.contains(&short.as_str()), "{short} has unsafe code");
        }
    }
}

#[test]
fn every_version_stands_in_the_root_manifest_with_its_reason() {
    let text = fs::read_to_string(root().join("Cargo.toml")).expect("the root manifest");
    let mut in_dependencies = false;
    let mut reason = false;
    for line in text.lines() {
        if line.starts_with('[') {
            in_dependencies = line == "[workspace.dependencies]";
            continue;
        }
        if !in_dependencies {
            continue;
        }
        if line.starts_with("# ---") || line.is_empty() {
            continue;
        }
        if line.starts_with('#') {
            reason = true;
        } else if !line.starts_with("graven-") {
            // A reason may cover the lines of one kind that follow it.
            assert!(reason, "no reason above: {line}");
        }
    }
    for krate in allowed().into_keys().chain(OF_TESTS) {
        let manifest = fs::read_to_string(root().join(krate).join("Cargo.toml")).expect("a manifest");
        let own = manifest.lines().find(|line| line.contains("version = \""));
        assert_eq!(own, None, "{krate} names a version of its own");
    }
}
