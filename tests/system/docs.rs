//! Checks README and docs against the source tree, and against the flags and metrics of the server binary.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::test_support::{Server, TestCommand, http, server_binary};

/// The pages that list Graven's own flags and metrics.
const FLAGS: &str = "docs/reference/CONFIGURATION.md";
const METRICS: &str = "docs/reference/METRICS.md";

/// The pages on which a code span that begins with a flag refers to the server.
const SERVER_PAGES: [&str; 7] = [
    FLAGS,
    METRICS,
    "docs/MACHINES.md",
    "docs/MONITOR.md",
    "docs/TROUBLESHOOT.md",
    "docs/reference/MEMBERS.md",
    "docs/reference/PEERS.md",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The relative path and the text of README and of each page below docs.
fn pages() -> Vec<(String, String)> {
    let (mut names, mut dirs) = (vec!["README.md".to_owned()], vec!["docs".to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root().join(&dir)).unwrap() {
            let name = format!("{dir}/{}", entry.unwrap().file_name().to_str().unwrap());
            if root().join(&name).is_dir() {
                dirs.push(name);
            } else if name.ends_with(".md") {
                names.push(name);
            }
        }
    }
    names.sort();
    names.into_iter().map(|name| (name.clone(), page(&name))).collect()
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

/// The lines outside of code blocks, with their numbers.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut in_code = false;
    let lines = (1..).zip(text.lines()).filter(|(_, line)| {
        let fence = line.trim_start().starts_with("```");
        in_code ^= fence;
        !in_code && !fence
    });
    lines.collect()
}

/// The code spans outside code blocks. A span may cross a line break.
fn code(text: &str) -> Vec<String> {
    let lines: Vec<&str> = prose(text).into_iter().map(|(_, line)| line).collect();
    lines.join(" ").split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The first column of the table below a heading, without its backticks.
fn rows(text: &str, heading: &str) -> BTreeSet<String> {
    let below = prose(text).into_iter().skip_while(|(_, line)| *line != heading).skip(1);
    let section = below.take_while(|(_, line)| !line.starts_with('#'));
    let cells = section.filter_map(|(_, line)| line.strip_prefix("| `")?.split('`').next());
    cells.map(str::to_owned).collect()
}

/// The flags of `--help`: all, and those that etcd does not have.
fn flags(help: &str) -> (BTreeSet<String>, BTreeSet<String>) {
    let lines: Vec<&str> = help.lines().collect();
    let named = lines.windows(2).filter(|pair| pair[0].starts_with("  --"));
    let named = named.map(|pair| (pair[0].split_whitespace().next().unwrap().to_owned(), pair[1]));
    let (own, etcds): (Vec<_>, Vec<_>) = named.partition(|(_, help)| help.ends_with("(not in etcd)"));
    let own: BTreeSet<String> = own.into_iter().map(|(name, _)| name).collect();
    (etcds.into_iter().map(|(name, _)| name).chain(own.iter().cloned()).collect(), own)
}

pub(crate) fn witness_metrics() -> BTreeSet<String> {
    rows(&page(METRICS), "### With a witness")
}

pub(crate) fn replica_metrics() -> BTreeSet<String> {
    rows(&page(METRICS), "### With replicas")
}

pub(crate) fn families(metrics: &str) -> BTreeSet<String> {
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    types.map(str::to_owned).collect()
}

#[test]
fn the_manual_has_the_flags_of_the_program() {
    let help = Command::for_test(server_binary()).arg("--help").output().unwrap();
    let (all, own) = flags(&String::from_utf8(help.stdout).unwrap());
    assert!(!own.is_empty() && own.len() < all.len());
    let listed = rows(&page(FLAGS), "## Flags that etcd does not have");
    assert_eq!(listed, own, "left: {FLAGS}, right: the program");
    for name in SERVER_PAGES {
        let mut named = code(&page(name));
        named.retain(|span| span.starts_with("--"));
        named.retain(|span| !all.contains(span.split([' ', '=']).next().unwrap()));
        assert!(named.is_empty(), "{name} names {named:?}, which the program does not have");
    }
}

#[test]
fn the_manual_has_the_metrics_of_a_member() {
    // The metrics of certificates, limits and the backup exist only where those are used.
    let dir = tempfile::tempdir().unwrap();
    let backup = format!("--backup-url={}", dir.path().display());
    let flags = ["--metrics=extensive", "--auto-tls", "--listen-metrics-urls=https://127.0.0.1:0", &backup];
    let mut all = BTreeSet::new();
    // On a busy disk, the probe of the write methods may run out of time before its first sample.
    harness::test_support::wait_until("a member has measured its disk", || {
        let server = Server::start(&flags).unwrap();
        let limit = r#"{"target":{"name":"aw=="},"bounds":[{}]}"#;
        http::call(server.endpoint(), "POST", "/v3/graven/limits/set", &[], limit).unwrap();
        all = families(&http::get(server.endpoint(), "/metrics").unwrap().body);
        all.contains("graven_wal_probe_median_seconds")
    });
    // A member without peers has no sample of this one.
    all.insert("graven_peer_clock_drift_seconds".to_owned());
    let own: BTreeSet<String> = all.iter().filter(|name| name.starts_with("graven_")).cloned().collect();
    let headings = ["## Metrics that etcd does not have", "### With continuous backup", "### With limits"];
    let listed: BTreeSet<String> =
        headings.iter().flat_map(|heading| rows(&page(METRICS), heading)).collect();
    assert_eq!(listed, own, "left: {METRICS}, right: a member");
    // `ctl::witness` compares these with a member that has a witness.
    all.extend(witness_metrics());
    // `ctl::replica` does the same for these.
    all.extend(replica_metrics());
    for name in SERVER_PAGES {
        let mut named = code(&page(name));
        named.retain(|span| ["etcd_", "graven_", "grpc_"].iter().any(|start| span.starts_with(start)));
        named.retain(|span| !all.contains(span));
        assert!(named.is_empty(), "{name} names {named:?}, which a member does not serve");
    }
}

/// The link targets of a page, with their line numbers.
fn links(text: &str) -> Vec<(usize, &str)> {
    let of_line = |(number, line)| {
        let targets = <str>::split(line, "](").skip(1).filter_map(|rest| rest.split(')').next());
        targets.map(move |target| (number, target))
    };
    prose(text).into_iter().flat_map(of_line).collect()
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text).into_iter().filter(|(_, line)| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let anchor: String = title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
        let again = (1..).map(|number| format!("{anchor}-{number}"));
        let free = std::iter::once(anchor.clone()).chain(again).find(|name| !anchors.contains(name));
        anchors.insert(free.unwrap());
    }
    anchors
}

fn link_error(root: &Path, from: &str, target: &str) -> Option<String> {
    if target.starts_with("https://") || target.starts_with("http://") {
        return None;
    }
    let (file, anchor) = target.split_once('#').map_or((target, None), |(file, anchor)| (file, Some(anchor)));
    let page = root.join(from);
    let path = if file.is_empty() { page } else { page.parent().unwrap().join(file) };
    if !path.exists() {
        return Some(format!("there is no {file}"));
    }
    let anchor = anchor?;
    let found = anchors(&fs::read_to_string(path).unwrap()).contains(anchor);
    (!found).then(|| format!("{file} has no heading #{anchor}"))
}

#[test]
fn links_lead_to_files_and_headings() {
    let (mut followed, mut broken) = (0, Vec::new());
    for (name, text) in pages() {
        for (line, target) in links(&text) {
            followed += 1;
            broken.extend(
                link_error(&root(), &name, target).map(|link_error| format!("{name}:{line}: {link_error}")),
            );
        }
    }
    assert!(followed > 10, "only {followed} links were found");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// README lists the pages of docs, and each directory below it has a README that lists its own.
#[test]
fn each_page_is_in_a_table_of_pages() {
    for (name, _) in pages().into_iter().filter(|(name, _)| !name.ends_with("README.md")) {
        let (table, link) = match name.rsplit_once('/').unwrap() {
            ("docs", _) => ("README.md".to_owned(), name.as_str()),
            (dir, file) => (format!("{dir}/README.md"), file),
        };
        let is_listed =
            page(&table).lines().any(|line| line.starts_with('|') && line.contains(&format!("]({link})")));
        assert!(is_listed, "{table} has no row for {name}");
    }
}

/// The packages of the workspace, each with the binaries that its manifest declares.
fn packages() -> BTreeMap<String, BTreeSet<String>> {
    let workspace = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let members = workspace.split_once("\nmembers = [").and_then(|(_, rest)| rest.split(']').next()).unwrap();
    let package = |member: &str| {
        let manifest = fs::read_to_string(root().join(member).join("Cargo.toml")).unwrap();
        let names = |section: &str| {
            let sections =
                manifest.split("\n[").filter(|text| text.trim_start_matches('[').starts_with(section));
            let lines =
                sections.filter_map(|text| text.lines().find_map(|line| line.strip_prefix("name = ")));
            lines.map(|name| name.trim_matches('"').to_owned()).collect::<BTreeSet<_>>()
        };
        (names("package]").pop_first().unwrap(), names("bin]"))
    };
    members.split('"').skip(1).step_by(2).map(package).collect()
}

/// The packages after `-p`, the binaries after `--bin` and the paths that a page names but that do not exist.
fn missing(text: &str, packages: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let words: Vec<&str> = text.split([' ', '\n', '`']).collect();
    let commands = words.windows(4).filter(|words| words[0] == "-p" && words[1].starts_with("graven"));
    let commands = commands.filter(|words| {
        let programs = packages.get(words[1]);
        programs.is_none_or(|programs| words[2] == "--bin" && !programs.contains(words[3]))
    });
    let commands = commands.map(|words| words.join(" "));
    let code = code(text);
    let paths = code.iter().flat_map(|span| span.split(' ')).filter(|word| {
        let top = word.split_once('/').map(|(top, _)| top);
        top.is_some_and(|top| !["", "..", "target"].contains(&top) && root().join(top).is_dir())
    });
    commands.chain(paths.filter(|path| !root().join(path).exists()).map(str::to_owned)).collect()
}

#[test]
fn documented_commands_and_paths_exist() {
    let packages = packages();
    for (page, text) in pages() {
        assert_eq!(missing(&text, &packages), [] as [String; 0], "{page}");
    }
}

#[test]
fn each_check_detects_a_planted_error() {
    let text = "# A page: `x`, twice\n| `--a` | 1 |\n## Flags\n\n| flag |\n|---|\n| `--b` | `--c` |\n\
                ```sh\n# no heading `d`\n```\n| `--e` |\n## Flags\n| `--f` |\n";
    assert_eq!(rows(text, "## Flags"), ["--b", "--e"].map(str::to_owned).into());
    assert_eq!(code(text), ["x", "--a", "--b", "--c", "--e", "--f"]);
    assert_eq!(anchors(text), ["a-page-x-twice", "flags", "flags-1"].map(str::to_owned).into());

    let help = "Flags:\n\n  --a '1'\n    First.\n  --b ''\n    Second. (not in etcd)\n";
    let (all, own) = flags(help);
    assert_eq!((all.len(), own), (2, ["--b".to_owned()].into()));

    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("docs")).unwrap();
    fs::write(dir.path().join("docs/ONE.md"), text).unwrap();
    for target in ["ONE.md", "ONE.md#flags-1", "#flags", "https://example.com/nothing"] {
        assert_eq!(link_error(dir.path(), "docs/ONE.md", target), None, "{target}");
    }
    for target in ["TWO.md", "docs/ONE.md", "ONE.md#no-heading-d", "#flags-2"] {
        assert!(link_error(dir.path(), "docs/ONE.md", target).is_some(), "{target}");
    }
    assert_eq!(links("[a](b) and ![c](d#e)\n```\n[f](g)\n```\n"), [(1, "b"), (1, "d#e")]);

    let packages = BTreeMap::from([("graven-a".to_owned(), ["b".to_owned()].into())]);
    let good = "`-p graven-a --bin b` and `.ci/run`, `docs/` and `target/none`\n";
    assert_eq!(missing(good, &packages), [] as [String; 0]);
    let bad = "`-p graven-a --bin c`, `-p graven-c --release -- x` and `docs/none\ndocs/run`\n";
    assert_eq!(
        missing(bad, &packages),
        ["-p graven-a --bin c", "-p graven-c --release --", "docs/none", "docs/run"]
    );
}
