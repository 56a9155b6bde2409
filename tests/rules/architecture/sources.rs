//! Things that may appear only in certain files.

use std::path::PathBuf;

use crate::{
    code_lines, product, product_members, production_sources, read, relative, root, with_tests, words,
};

/// The files among `sources` that have a matching line of code.
fn files_with(sources: &[(PathBuf, String)], matches: impl Fn(&str) -> bool) -> Vec<String> {
    sources
        .iter()
        .filter(|(_, text)| code_lines(text).any(&matches))
        .map(|(path, _)| relative(path))
        .collect()
}

const NO_FILES: [&str; 0] = [];

#[test]
fn raft_rs_is_used_by_three_files() {
    let files = files_with(&with_tests("replication/src"), |line| {
        line.match_indices("raft::").any(|(at, _)| !line[..at].ends_with('_'))
    });
    let expected = ["node/log.rs", "node/raft_rs.rs", "node/ready.rs"];
    assert_eq!(files, expected.map(|file| format!("replication/src/{file}")));
}

/// Only the code generated from etcd's API has them, because its packages also define the requests in the log.
#[test]
fn the_engine_names_no_grpc_response_status_or_frame() {
    let generated = read("engine/api/generated/etcdserverpb.rs");
    let messages = generated.lines().filter_map(|line| words(line.strip_prefix("pub struct ")?).next());
    let mut forbidden: Vec<_> = messages.filter(|name| name.contains("Response")).collect();
    assert!(forbidden.contains(&"PutResponse"), "the check does not find the responses");
    forbidden.extend(["grpc", "tonic"]);

    let mut sources = with_tests("engine");
    let is_generator = |path: &str| path.starts_with("engine/api/") && !path.starts_with("engine/api/src/");
    sources.retain(|(path, _)| !is_generator(&relative(path)) && !path.ends_with("engine/api/src/lib.rs"));
    assert_eq!(files_with(&sources, |line| words(line).any(|word| forbidden.contains(&word))), NO_FILES);
}

#[test]
fn the_client_port_does_not_use_what_it_must_not_know() {
    for (module, forbidden) in [("front", "h2 api"), ("http2", "tokio prost h2 tracing")] {
        let sources = production_sources(&root().join("server/net/src").join(module));
        for name in forbidden.split(' ') {
            let uses =
                |line: &str| words(line).any(|word| word == name) && line.contains(&format!("{name}::"));
            assert_eq!(files_with(&sources, uses), NO_FILES, "{module} uses {name}");
        }
    }
}

#[test]
fn state_and_rules_do_not_depend_on_rpcs() {
    let is_rpc = |word: &str| ["Outcome", "Services", "Method", "HttpRequest"].contains(&word);
    let in_server = ["apply", "auth", "kv", "watch"].map(|module| format!("server/src/{module}"));
    let in_state =
        ["apply", "auth", "cluster", "kv", "lease"].map(|module| format!("engine/state/src/{module}"));
    for module in in_server.iter().chain(&in_state) {
        let sources = with_tests(module);
        assert!(!sources.is_empty(), "{module}");
        for (path, text) in &sources {
            assert_eq!(words(text).find(|word| is_rpc(word)), None, "{}", relative(path));
        }
    }
}

/// A spill waits for the disk, but only through the maintainer.
#[test]
fn apply_has_no_clock_randomness_or_sleep_of_its_own() {
    let sources =
        ["server/src/apply", "engine/state/src/apply"].map(|dir| production_sources(&root().join(dir)));
    let sources = sources.concat();
    for forbidden in [".await", "Instant::now", "SystemTime::now", "use rand", "thread::sleep"] {
        assert_eq!(files_with(&sources, |line| line.contains(forbidden)), NO_FILES, "{forbidden}");
    }
}

/// `files::private` gives new files their mode. The listed ones are empty, or a request that another user reads.
#[test]
fn one_function_creates_the_files_of_a_member() {
    let sources =
        ["wal/base", "wal", "engine", "engine/state", "engine/library", "replication", "server/base"];
    let sources =
        sources.into_iter().chain(["server", "server/store", "server/net", "server/features", "tools"]);
    let sources: Vec<_> = sources.flat_map(|dir| production_sources(&root().join(dir).join("src"))).collect();
    let creates =
        |line: &str| [" File::create", "(File::create", ".mode(0o6"].iter().any(|call| line.contains(call));
    let expected = [
        "wal/base/src/files/durable.rs",
        "wal/base/src/files/temporary.rs",
        "tools/src/utl/commands/force.rs",
    ];
    assert_eq!(files_with(&sources, creates), expected);
}

#[test]
fn unsafe_code_is_in_the_listed_modules() {
    let sources: Vec<_> =
        product_members().iter().flat_map(|member| with_tests(&format!("{member}/src"))).collect();
    let files = files_with(&sources, |line| {
        ["unsafe {", "unsafe fn", "unsafe impl"].iter().any(|code| line.contains(code))
    });
    let folders = ["engine/src/btree/page/", "engine/src/btree/space/epochs/", "engine/src/mmap/"];
    let mut modules: Vec<_> = files
        .iter()
        .map(|file| folders.into_iter().find(|folder| file.starts_with(folder)).unwrap_or(file))
        .collect();
    modules.sort_unstable();
    modules.dedup();
    assert_eq!(
        modules,
        [
            "bench/src/runner/bus_error.rs",
            "bench/src/ssd/aio.rs",
            "engine/src/btree/address_space.rs",
            "engine/src/btree/page/",
            "engine/src/btree/pager/held.rs",
            "engine/src/btree/published_leaf.rs",
            "engine/src/btree/space/epochs/",
            "engine/src/btree/tail.rs",
            "engine/src/mmap/",
            "server/base/src/allocator/glibc.rs",
            "server/net/src/resolver.rs",
            // The signal mask and the scheduling that a new thread inherits: rustix has no safe calls for them.
            "wal/base/src/threads/system.rs",
            "wal/src/io/unsynced_file.rs",
            "wal/src/io/uring.rs",
        ]
    );
}

#[test]
fn faults_are_planted_only_by_the_macro() {
    let reads_switch = |line: &str| ["planted(", "planted_fault("].iter().any(|call| line.contains(call));
    let is_woven = |line: &str| reads_switch(line) || line.find("fault!(").is_some_and(|at| at > 0);
    assert_eq!(files_with(&product(), is_woven), ["wal/base/src/mutants/mod.rs"]);
}

#[test]
fn handlers_and_tasks_read_time_through_the_member() {
    let dirs =
        ["member", "services", "tasks"].map(|dir| production_sources(&root().join("server/src").join(dir)));
    let reads_clock =
        |line: &str| ["Instant::now", "SystemTime::now", ".elapsed()"].iter().any(|call| line.contains(call));
    assert_eq!(files_with(&dirs.concat(), reads_clock), ["server/src/member/environment.rs"]);
}

/// The measuring tools describe the machine, so they ask it too.
#[test]
fn one_file_asks_the_machine_for_its_cores() {
    let mut files = files_with(&product(), |line| line.contains("available_parallelism"));
    files.retain(|file| !file.starts_with("bench/"));
    assert_eq!(files, ["wal/base/src/threads/cores.rs"]);
}

/// A system tool that runs no other program needs none of the variables.
#[test]
fn tests_start_programs_through_test_command() {
    let dirs = [
        "bench/tests",
        "tests/cluster",
        "tests/src",
        "tests/harness/src/test_support",
        "tests/system",
        "tools/tests",
    ];
    let files = files_with(&dirs.map(with_tests).concat(), |line| {
        let is_tool = |rest: &str| {
            rest.starts_with('"') && !matches!(words(rest).next(), Some("sh" | "bash" | "env" | "unshare"))
        };
        line.contains("env_clear") || !line.split("Command::new(").skip(1).all(is_tool)
    });
    assert_eq!(files, ["tests/harness/src/test_support/environment.rs"], "use `for_test` and `env_reset`");
}

/// Tokio's files and name lookups start threads too, and panic if they cannot.
#[test]
fn one_file_starts_the_threads_of_a_member_and_the_library() {
    let calls = [
        "thread::spawn",
        "thread::Builder",
        "scope.spawn",
        ".spawn_scoped",
        "spawn_blocking",
        "new_multi_thread",
        "tokio::fs",
        "net::lookup_host",
    ];
    let mut files = files_with(&product(), |line| {
        let is_import =
            line.contains("thread::{") && words(line).any(|word| ["Builder", "spawn"].contains(&word));
        is_import || calls.iter().any(|call| line.contains(call))
    });
    files.retain(|file| {
        !file.starts_with("bench/") && !file.starts_with("tools/") && !file.ends_with("/testing.rs")
    });
    assert_eq!(files, ["wal/base/src/threads/start.rs"]);
}

#[test]
fn the_manual_lists_the_kinds_of_thread() {
    let (source, manual) = (read("wal/base/src/threads/kind.rs"), read("docs/development/ARCHITECTURE.md"));
    let kinds = Vec::from_iter(code_lines(&source).filter_map(|line| line.split('"').nth(1)));
    let table = manual.lines().skip_while(|line| !line.starts_with("| thread |")).skip(2);
    let listed = table.map_while(|row| Some(row.split('`').nth(1)?.trim_end_matches("-N")));
    assert_eq!(Vec::from_iter(listed), kinds);
    assert!(kinds.len() <= 14);
}
