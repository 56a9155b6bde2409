//! The dependencies between crates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use crate::{members, product_members, read, root};

/// The layers of the product, from the bottom. A crate belongs to the innermost of these folders that contains it.
const LAYERS: &[&str] = &[
    "wal/base",
    "wal",
    "engine/api",
    "engine",
    "engine/state",
    "engine/library",
    "replication",
    "server/base",
    "server/store",
    "server/net",
    "server/peers",
    "server/features",
    "server",
    "bench",
    "tools",
    "tests",
];

/// The one dependency that points upward: the library's optional feature `server`.
const LIBRARY_FEATURE: (&str, &str) = ("engine/library", "server");

fn layer(member: &str) -> usize {
    let folders = LAYERS.iter().enumerate().filter(|(_, folder)| Path::new(member).starts_with(folder));
    let (layer, folder) = folders.max_by_key(|(_, folder)| folder.len()).expect("each top folder is a layer");
    assert!(*folder != "server" || member == "server", "{member} is not in a layer of server/");
    layer
}

/// The names in a member's sections of dependencies, without those that only its tests have.
fn dependencies(member: &str) -> BTreeSet<String> {
    let manifest = read(format!("{member}/Cargo.toml"));
    let is_used = |title: &str| title.ends_with("dependencies]") && !title.ends_with("dev-dependencies]");
    let sections = manifest.split("\n[").filter(|section| section.lines().next().is_some_and(is_used));
    let lines = sections.flat_map(|section| section.lines().skip(1)).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split(['.', ' ']).next()).map(str::to_owned).collect()
}

/// The folder of one of our packages.
fn folder_of(package: &str) -> Option<String> {
    let manifest = read("Cargo.toml");
    let line = manifest.lines().find(|line| line.starts_with(&format!("{package} = {{ path = ")))?;
    line.split('"').nth(1).map(str::to_owned)
}

#[test]
fn crates_use_only_their_own_layer_and_those_below() {
    let mut checked = 0;
    for member in product_members() {
        for used in dependencies(&member).iter().filter_map(|name| folder_of(name)) {
            let is_below = layer(&used) <= layer(&member) || (&*member, &*used) == LIBRARY_FEATURE;
            assert!(is_below, "{member} depends on {used}, which is above it");
            checked += 1;
        }
    }
    assert!(checked > product_members().len(), "the check does not find the dependencies");
}

/// The lines of a manifest that name a package of `replication/` or `server/`. Tests count too.
fn lines_with_add_ons(manifest: &str) -> Vec<&str> {
    let is_add_on = |folder: String| folder.starts_with("replication") || folder.starts_with("server");
    let lines = manifest.lines().filter(|line| !line.starts_with('#'));
    lines.filter(|line| line.split(['.', ' ']).next().and_then(folder_of).is_some_and(is_add_on)).collect()
}

#[test]
fn the_log_and_the_engine_need_neither_replication_nor_the_server() {
    for member in members().iter().filter(|member| member.starts_with("wal") || member.starts_with("engine"))
    {
        let allowed: &[&str] = match member == LIBRARY_FEATURE.0 {
            true => &["graven-server = { workspace = true, optional = true }"],
            false => &[],
        };
        assert_eq!(lines_with_add_ons(&read(format!("{member}/Cargo.toml"))), allowed, "{member}");
    }
    let planted = "[dev-dependencies]\ngraven-wal.workspace = true\ngraven-replication.workspace = true\n";
    assert_eq!(lines_with_add_ons(planted), ["graven-replication.workspace = true"]);
}

/// The test harnesses that the library's tests use count too.
#[test]
fn the_tests_of_the_library_build_nothing_of_replication_or_the_server() {
    let crates = features(&["--package=graven", "--edges=dev"]);
    assert!(crates.keys().any(|name| name.starts_with("graven-harness ")), "the tests' crates are missing");
    let folders = crates.keys().filter_map(|name| folder_of(name.split(' ').next()?));
    let add_ons = folders.filter(|folder| folder.starts_with("replication") || folder.starts_with("server"));
    assert_eq!(Vec::from_iter(add_ons), [""; 0]);
}

#[test]
fn crates_do_not_use_what_they_must_not_know() {
    let storage = "raft prost tokio prometheus tonic h2 tracing";
    for (member, forbidden) in [
        ("engine", storage),
        ("engine", "graven-wal"),
        ("wal", storage),
        ("engine/entries", "raft tokio prometheus tonic graven-engine"),
        ("replication", "tokio prometheus tonic graven-engine"),
        ("engine/state", "tokio prometheus tonic h2 rustls aws-lc-rs"),
        ("engine/api", "tokio raft h2 tracing"),
        ("server/net", "raft prometheus graven-state"),
    ] {
        for name in forbidden.split(' ') {
            assert!(!dependencies(member).contains(name), "{member} depends on {name}");
        }
    }
}

#[test]
fn gravenctl_builds_without_the_server() {
    let has_server = |flags: &[&str]| features(flags).keys().any(|name| name.starts_with("graven-server "));
    assert!(!has_server(&["--package=graven-tools", "--no-default-features", "--features=ctl"]));
    assert!(has_server(&["--package=graven-tools"]), "the check does not find it");
}

#[test]
fn only_dev_dependencies_enable_planted_faults() {
    for member in members().into_iter().chain([".".to_owned()]) {
        let manifest = read(format!("{member}/Cargo.toml"));
        let mut sections = manifest.split("\n[").filter(|section| section.contains("planting\""));
        assert!(sections.all(|section| section.starts_with("dev-dependencies]")), "{member}");
    }
}

#[test]
fn versions_are_in_the_root_manifest_with_a_reason() {
    let manifest = read("Cargo.toml");
    let section = manifest.lines().skip_while(|line| *line != "[workspace.dependencies]").skip(1);
    // A reason covers the lines that follow it.
    let mut has_reason = false;
    for line in section.take_while(|line| !line.starts_with('[')) {
        has_reason |= line.starts_with('#') && !line.starts_with("# ---");
        has_reason &= !line.starts_with("graven");
        let is_external = !line.is_empty() && !line.starts_with('#') && !line.starts_with("graven");
        assert!(has_reason || !is_external, "no reason above: {line}");
    }
    // The replacement of a published crate has that crate's version.
    for member in members().iter().filter(|member| *member != "replication/protobuf-build") {
        let manifest = read(format!("{member}/Cargo.toml"));
        assert!(!manifest.contains("version = \""), "{member} names a version of its own");
    }
}

/// The settings that a profile overrides for single crates, by name.
fn overrides(profile: &str) -> BTreeMap<String, String> {
    let (manifest, title) = (read("Cargo.toml"), format!("[profile.{profile}.package]"));
    let section = manifest.lines().skip_while(|line| *line != title).skip(1);
    let lines = section.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    let settings = lines.filter_map(|line| line.split_once(" = "));
    settings.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn packages_are_built_without_the_exceptions_of_release() {
    let (release, dist) = (overrides("release"), overrides("dist"));
    // Packages keep the checks.
    for name in release.keys().filter(|name| !name.ends_with(".overflow-checks")) {
        let best = if name.ends_with(".opt-level") { "3" } else { "1" };
        assert_eq!(dist.get(name).map(String::as_str), Some(best), "{name} of the profile dist");
    }
}

/// The features of each crate in a build of these packages. Crates for the host are left out.
fn features(packages: &[&str]) -> BTreeMap<String, String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{f}"]);
    let output = cargo.args(packages).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).expect("UTF-8");
    let crates = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once('|'));
    crates.map(|(name, features)| (name.to_owned(), features.to_owned())).collect()
}

/// If a crate's features differ, cargo compiles it again, and everything that depends on it.
#[test]
fn building_the_tools_does_not_compile_the_server_again() {
    let tools = features(&["--package=graven-tools"]);
    for (name, features) in features(&["--package=graven-server"]) {
        assert_eq!(tools.get(&name), Some(&features), "{name}");
    }
}

#[test]
fn testing_only_the_server_compiles_nothing_again() {
    let workspace = features(&["--workspace", "--edges=dev"]);
    for (name, features) in features(&["--package=graven-server", "--edges=dev"]) {
        assert_eq!(workspace.get(&name), Some(&features), "{name}");
    }
}

#[test]
fn the_library_has_no_raft_async_runtime_tls_or_http_by_default() {
    let found = |package: &str| {
        let crates = features(&[package]);
        let mut unwanted =
            vec!["tokio", "mio", "rustls", "aws-lc-rs", "http", "h2", "graven-net", "prometheus"];
        unwanted.extend(["raft", "protobuf", "slog"]);
        unwanted.retain(|name| crates.keys().any(|used| used.split(' ').next() == Some(name)));
        unwanted
    };
    assert_eq!(found("--package=graven"), [""; 0]);
    assert_eq!(found("--package=graven-server").len(), 11, "the check does not find them in the server");
}

/// Without the feature, hashes are right but slow, which no other test would notice.
#[test]
fn only_the_library_computes_hashes_without_the_instructions_of_the_cpu() {
    let has_feature = |package: &str| {
        let crates = features(&[&format!("--package={package}")]);
        crates
            .iter()
            .any(|(name, features)| name.starts_with("graven-engine ") && features.contains("crc32c"))
    };
    for package in ["graven-server", "graven-tools", "graven-state", "graven-engine"] {
        assert!(has_feature(package), "{package}");
    }
    assert!(!has_feature("graven"));
}
