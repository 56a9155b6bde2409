//! The dependencies between the top-level modules of a crate, and between those of a large module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{code_lines, members, production_sources, root, words, write};

/// The layers of the server, from the top. A module uses only lower layers; modules that are not listed are the lowest.
const SERVER_LAYERS: &[&[&str]] = &[
    &["run"],
    &["services", "systemd", "transport"],
    &["gateway", "tasks"],
    &["member"],
    &["apply", "audit"],
    &["maintenance"],
    &["auth"],
    &["kv", "watch"],
    &["metrics"],
];

/// Modules that are as large as a crate.
const LARGE_MODULES: &[(&str, &str)] = &[
    ("bench", "measure ssd"),
    ("bench/disk", "honesty"),
    ("engine/state", "bolt snapshot"),
    ("server/base", "kubernetes protojson"),
    ("server/features", "backup console diagnosis limiter proxy usage witness"),
    ("server/net", "discovery front http2 tls"),
    ("server/store", "convert etcd"),
    ("wal/base", "files threads"),
];

type Graph = BTreeMap<String, BTreeSet<String>>;

/// The first name of each path that follows `prefix` in the code: `a` and `c` in `crate::{a::b, c}`.
fn first_names<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for rest in code.split(prefix).skip(1) {
        names.extend(words(rest).next());
        let mut depth = 0;
        for (at, character) in rest.char_indices() {
            match character {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 1 && !rest[at + 1..].trim_start().starts_with('}') => {
                    names.extend(words(&rest[at..]).next());
                }
                _ => {}
            }
            if depth <= 0 {
                break;
            }
        }
    }
    names
}

/// For each top-level module, the others that its production code names, directly or through a re-export of the root.
/// `root` is the path by which the code names the module in `src`.
fn module_graph(src: &Path, root: &str) -> Graph {
    let mut module_of_name = BTreeMap::new();
    let mut used_names = Vec::new();
    let mut root_code = String::new();
    for (path, text) in production_sources(src) {
        let relative = path.strip_prefix(src).expect("below src").with_extension("");
        let parts: Vec<_> =
            relative.iter().filter_map(|part| part.to_str()).filter(|p| *p != "mod").collect();
        let code = code_lines(&text).collect::<Vec<_>>().join("\n");
        match parts.first().copied().unwrap_or("lib") {
            "lib" | "main" => root_code += &code,
            "bin" => {}
            module => {
                module_of_name.insert(module.to_owned(), module.to_owned());
                let names =
                    [format!("{root}::"), "super::".repeat(parts.len())].map(|to| first_names(&code, &to));
                used_names.push((
                    module.to_owned(),
                    names.concat().into_iter().map(str::to_owned).collect::<Vec<_>>(),
                ));
            }
        }
    }
    let modules: BTreeSet<_> = module_of_name.keys().cloned().collect();
    for import in root_code.split("use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let mut names = words(import).filter(|word| !["crate", "self"].contains(word));
        if let Some(module) = names.next().filter(|module| modules.contains(*module)) {
            names.for_each(|name| _ = module_of_name.entry(name.to_owned()).or_insert(module.to_owned()));
        }
    }
    let mut graph = Graph::new();
    for (module, names) in used_names {
        let used = names.iter().filter_map(|name| module_of_name.get(name)).filter(|used| **used != module);
        graph.entry(module.clone()).or_default().extend(used.cloned());
    }
    graph
}

/// The part of the graph that is in or between cycles.
fn cycles(mut graph: Graph) -> Graph {
    let is_end = |graph: &Graph, module: &String| {
        graph[module].is_empty() || !graph.values().any(|used| used.contains(module))
    };
    while let Some(end) = graph.keys().find(|module| is_end(&graph, module)).cloned() {
        graph.remove(&end);
        graph.values_mut().for_each(|used| _ = used.remove(&end));
    }
    graph
}

#[test]
fn no_crate_has_a_cycle_of_modules() {
    let mut dirs = Vec::from_iter(members().into_iter().map(|dir| (dir + "/src", "crate".to_owned())));
    dirs.retain(|(dir, _)| root().join(dir).exists());
    for (member, modules) in LARGE_MODULES {
        dirs.extend(
            modules.split(' ').map(|name| (format!("{member}/src/{name}"), format!("crate::{name}"))),
        );
    }
    let found = dirs.iter().map(|(dir, path)| (cycles(module_graph(&root().join(dir), path)), dir));
    assert_eq!(found.filter(|(cycles, _)| !cycles.is_empty()).collect::<Vec<_>>(), []);
}

#[test]
fn server_modules_use_only_lower_layers() {
    let layer = |module: &str| SERVER_LAYERS.iter().rev().position(|layer| layer.contains(&module));
    let graph = module_graph(&root().join("server/src"), "crate");
    for module in SERVER_LAYERS.concat() {
        assert!(graph.contains_key(module), "server/src has no {module}");
    }
    for (module, used) in &graph {
        for other in used.iter().filter(|other| layer(other).is_some()) {
            assert!(layer(module) > layer(other), "server/src: {module} uses {other}, which is not below it");
        }
    }
}

#[test]
fn finds_cycles_by_every_kind_of_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let src = dir.path();
    write(src, "lib.rs", "pub use left::{Left, Other};\n");
    write(src, "top/mod.rs", "use super::left::Left;\nmod inner;\n");
    write(src, "top/inner.rs", "use super::ground;\nuse crate::left;\n");
    write(src, "left.rs", "// use crate::top;\nfn f(right: crate::right::Right) {}\n");
    write(
        src,
        "right.rs",
        "use crate::ground::{Ground, top};\n#[cfg(test)]\nmod tests {\nuse crate::left;\n}\n",
    );
    write(src, "ground.rs", "");
    assert_eq!(module_graph(src, "crate")["top"], BTreeSet::from(["left".to_owned()]));
    assert_eq!(cycles(module_graph(src, "crate")), Graph::new());
    for import in ["crate::left::Left", "super::left", "crate::Left", "crate::{\nground::{A, B},\nOther,\n}"]
    {
        write(src, "right.rs", &format!("use {import};\n"));
        assert_eq!(
            cycles(module_graph(src, "crate")).keys().collect::<Vec<_>>(),
            ["left", "right"],
            "{import}"
        );
    }
}
