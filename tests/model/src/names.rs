//! Keeps the names of the rules in the production code and in the models the same.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::RULES;

/// These rules only decide when a member acts. The models let it act at any time, which includes them.
const TIMING_RULES: [&str; 12] = [
    "lost-leader",
    "gone-peer",
    "early-pre-vote",
    "resend-within-deadline",
    "repeat-reads",
    "announce-if-distant",
    "no-alone-while-stopping",
    "mark-covers-first-write",
    "return-after-read",
    "return-before-stop",
    "new-term-unlocks-peer",
    "ready-after-return",
];

/// These rules only stop a member that has found a copy. The models let it stop at any time, and `MARK_KEPT` shows that
/// those about the mark stop no intact cluster.
const DETECTION_RULES: [&str; 6] = [
    "read-before-election",
    "remember-record",
    "leader-needs-mark",
    "keep-own-mark",
    "distrust-other-writer",
    "distrust-with-peer",
];

/// Collects the names that comments give as `rule some-name`, or in the first column of a table of rules.
fn collect(path: &Path, names: &mut BTreeSet<String>) {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().for_each(|entry| collect(&entry.unwrap().path(), names));
    }
    let text = fs::read_to_string(path).unwrap();
    let comments = text.lines().filter_map(|line| line.trim().strip_prefix("//"));
    let words: Vec<&str> = comments
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '-'))
        .filter(|word| !word.is_empty())
        .collect();
    let mentioned = words.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case("rule")).map(|pair| pair[1]);
    let rows = text.lines().skip_while(|line| !line.starts_with("//! | rule |")).skip(2);
    let listed = rows.map_while(|line| line.strip_prefix("//! | ")?.split(' ').next());
    names.extend(mentioned.chain(listed).filter(|name| name.contains('-')).map(str::to_owned));
}

#[test]
fn the_code_and_the_models_name_the_same_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut in_code = BTreeSet::new();
    for dir in
        ["replication/src", "server/features/src/witness", "server/peers/src", "engine/state/src/maintenance"]
    {
        collect(&root.join(dir), &mut in_code);
    }
    let in_models: BTreeSet<String> = RULES
        .iter()
        .map(|rule| rule.name())
        .chain(TIMING_RULES.map(str::to_owned))
        .chain(DETECTION_RULES.map(str::to_owned))
        .collect();
    let only_in_code: Vec<_> = in_code.difference(&in_models).collect();
    let only_in_models: Vec<_> = in_models.difference(&in_code).collect();
    assert!(
        only_in_code.is_empty() && only_in_models.is_empty(),
        "only in the code: {only_in_code:?}; only in the models: {only_in_models:?}"
    );
}
