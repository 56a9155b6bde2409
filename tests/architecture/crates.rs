//! The dependencies between crates.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::{members, product_members, read, root};

/// Each crate of the product, and the crates of the workspace that it may depend on (without `graven-`).
const ALLOWED: &[(&str, &str)] = &[
    ("bench", "api dial engine http2 measure resolver state text tls wal"),
    ("bench/measure", "files text wal"),
    ("engine", "mutants"),
    ("replication", "mutants wal"),
    ("replication/protobuf-build", ""),
    (
        "server",
        "admin-api api backup bolt console convert diagnosis discovery engine etcd files front kubernetes limiter listen mutants peers protojson proxy replication resolver snapshot spans state text tls usage wal",
    ),
    ("server/admin-api", "api"),
    ("server/api", ""),
    ("server/backup", "api engine files mutants snapshot text tls"),
    ("server/console", "admin-api engine front kubernetes"),
    ("server/diagnosis", "admin-api api text"),
    ("server/formats/bolt", ""),
    ("server/formats/convert", "api bolt engine etcd files replication snapshot text wal"),
    ("server/formats/etcd", "bolt files"),
    ("server/formats/files", ""),
    ("server/formats/json", "api text"),
    ("server/formats/snapshot", "api bolt engine files replication text wal"),
    ("server/front", "dial grpc http2 spans text tls"),
    ("server/front/http2", ""),
    // The server only with the feature `server`.
    ("server/library", "api engine files mutants server snapshot state"),
    ("server/limiter", "admin-api engine grpc kubernetes state text"),
    ("server/peers", "dial front replication tls wal"),
    ("server/proxy", "api dial discovery front listen pflag text tls"),
    ("server/state", "api engine files grpc mutants replication snapshot text wal"),
    ("server/support/dial", ""),
    ("server/support/discovery", "api dial text tls"),
    ("server/support/grpc", ""),
    ("server/support/kubernetes", "text"),
    ("server/support/listen", "files tls"),
    ("server/support/pflag", "text"),
    ("server/support/resolver", ""),
    ("server/support/spans", "dial"),
    ("server/support/text", ""),
    ("server/support/tls", ""),
    ("server/usage", "admin-api engine files front"),
    ("tools", "ctl disk resolver"),
    // The clients do not depend on the server.
    (
        "tools/ctl",
        "admin-api api backup bench bolt console convert diagnosis dial discovery engine etcd files front kubernetes pflag protojson replication snapshot state text tls wal",
    ),
    // graven-disk measures a real server under graven-bench's load.
    ("tools/disk", "bench front honesty measure peers server text wal"),
    ("tools/disk/honesty", "files measure wal"),
    ("tools/package", "bench ctl disk pflag proxy server"),
    ("wal", "mutants"),
    ("wal/mutants", ""),
];

/// The names in the `[dependencies]` section of a member's manifest.
fn dependencies(member: &str) -> BTreeSet<String> {
    let manifest = read(format!("{member}/Cargo.toml"));
    let section = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = section.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split(['.', ' ']).next()).map(str::to_owned).collect()
}

#[test]
fn crates_depend_downwards_only() {
    for (member, allowed) in ALLOWED {
        for name in dependencies(member).iter().filter_map(|name| name.strip_prefix("graven-")) {
            assert!(allowed.split(' ').any(|allowed| allowed == name), "{member} depends on graven-{name}");
        }
    }
}

#[test]
fn every_crate_of_the_product_is_checked() {
    assert_eq!(product_members(), ALLOWED.iter().map(|(member, _)| *member).collect::<Vec<_>>());
}

#[test]
fn lower_crates_do_not_use_the_libraries_of_upper_ones() {
    let storage = "raft prost tokio prometheus tonic h2 tracing";
    for (member, forbidden) in [
        ("engine", storage),
        ("wal", storage),
        ("replication", "tokio prometheus tonic"),
        ("server/state", "tokio prometheus tonic h2 rustls ring"),
        ("server/api", "tokio raft h2 tracing"),
        ("server/front", "raft prometheus h2"),
        ("server/front/http2", "tokio prost h2 tracing"),
    ] {
        for name in forbidden.split(' ') {
            assert!(!dependencies(member).contains(name), "{member} depends on {name}");
        }
    }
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
    let (mut release, dist) = (overrides("release"), overrides("dist"));
    // This crate generates files for the packages, and is not in them.
    assert!(release.remove("graven-package.opt-level").is_some());
    for name in release.keys() {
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
fn the_library_has_no_raft_async_runtime_tls_or_http_by_default() {
    let found = |package: &str| {
        let crates = features(&[package]);
        let mut unwanted = vec!["tokio", "mio", "rustls", "ring", "http", "h2", "graven-front", "prometheus"];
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
    for package in ["graven-server", "graven-ctl", "graven-state", "graven-engine"] {
        assert!(has_feature(package), "{package}");
    }
    assert!(!has_feature("graven"));
}
