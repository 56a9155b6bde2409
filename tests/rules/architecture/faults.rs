//! Planted faults: there is one switch, and each fault has a site and a test.

use std::collections::{BTreeMap, BTreeSet};

use base::mutants::{ApplyFault, WalFault, fault, plant_fault, planted_fault};

use crate::{code_lines, product, relative, with_tests, words};

const DECLARATIONS: &str = "wal/base/src/mutants";

/// The set and the name of each fault that a source declares.
fn declared(text: &str) -> Vec<(&str, &str)> {
    let mut faults = Vec::new();
    let mut set = None;
    for line in code_lines(text) {
        if let Some(rest) = line.strip_prefix("pub enum ") {
            set = words(rest).next();
        } else if line.starts_with(char::is_uppercase) {
            faults.extend(set.zip(words(line).next()));
        }
    }
    faults
}

/// Describes each fault that no production code has a site for, or that no test names.
fn unused(faults: &[(&str, &str)], production: &[&str], tests: &[&str]) -> Vec<String> {
    let sites = production.iter().filter(|text| text.contains("fault!(")).flat_map(|text| {
        let code: String = code_lines(text).collect();
        Vec::from_iter(
            code.split("fault!(").skip(1).filter_map(|rest| rest.split(',').next()).map(str::to_owned),
        )
    });
    let sites = BTreeSet::from_iter(sites);
    let tests = tests.iter().filter(|text| text.contains("Fault") || text.contains("mutants"));
    let tests = Vec::from_iter(tests.map(|text| BTreeSet::from_iter(code_lines(text).flat_map(words))));
    let mut found = Vec::new();
    for (set, name) in faults {
        if !sites.contains(&format!("{set}::{name}")) {
            found.push(format!("{set}::{name} has no site"));
        }
        // The simulator runs every fault of the list `MUTANTS`.
        let is_tested = tests.iter().any(|words| {
            (words.contains(set) && words.contains(name)) || (*set == "Mutant" && words.contains("MUTANTS"))
        });
        if !is_tested {
            found.push(format!("{set}::{name} has no test"));
        }
    }
    found
}

#[test]
fn each_fault_has_a_site_and_a_test() {
    let mut subjects = with_tests(DECLARATIONS);
    subjects.retain(|(path, _)| !path.ends_with("mod.rs"));
    for (path, text) in &subjects {
        assert!(!declared(text).is_empty(), "the check finds no fault in {}", relative(path));
    }
    let faults = Vec::from_iter(subjects.iter().flat_map(|(_, text)| declared(text)));
    let (product, sources) = (BTreeMap::from_iter(product()), with_tests(""));
    let others = sources.iter().filter(|(path, _)| !path.ends_with(file!()));
    let (production, tests): (Vec<_>, Vec<_>) =
        others.map(|(path, text)| text.split_at(product.get(path).map_or(0, String::len))).unzip();
    assert_eq!(unused(&faults, &production, &tests), [""; 0]);
}

#[test]
fn finds_faults_without_a_site_or_a_test() {
    let faults = declared("pub enum AFault {\n/// Words.\nUsed,\nNoSite,\nNoTest = 3,\n}\n");
    let production =
        "fault!(\nAFault::Used,\nf());\n// fault!(AFault::NoSite, f());\nfault!(AFault::NoTest, f());";
    let tests = ["use AFault::{NoSite, Used};\n// NoTest", "OtherFault::NoTest"];
    assert_eq!(
        unused(&faults, &[production], &tests),
        ["AFault::NoSite has no site", "AFault::NoTest has no test"]
    );
}

#[test]
fn there_is_one_switch() {
    let sources = with_tests(DECLARATIONS);
    let statics = sources.iter().flat_map(|(path, text)| {
        code_lines(text).flat_map(words).filter(|word| *word == "static").map(|_| relative(path))
    });
    assert_eq!(Vec::from_iter(statics), ["wal/base/src/mutants/mod.rs"]);
}

#[test]
fn a_fault_replaces_that_of_any_set_in_its_own_thread() {
    let active = || {
        let mut sites = Vec::new();
        fault!(WalFault::IgnoresChain, sites.push("chain"));
        fault!(WalFault::IgnoresChecksum, sites.push("checksum"));
        fault!(EngineFault::DropsNewestTombstone, sites.push("engine"));
        fault!(ApplyFault::ComparesPublishedView, let sites = [sites, vec!["apply"]].concat());
        sites
    };
    plant_fault(Some(WalFault::IgnoresChain.into()));
    assert_eq!((active(), planted_fault()), (vec!["chain"], Some(WalFault::IgnoresChain.into())));
    assert!(WalFault::IgnoresChain.is_planted() && !WalFault::IgnoresChecksum.is_planted());

    ApplyFault::ComparesPublishedView.plant();
    assert_eq!((active(), planted_fault()), (vec!["apply"], Some(ApplyFault::ComparesPublishedView.into())));
    let planted = planted_fault();
    let other = std::thread::spawn(move || {
        let before = active();
        plant_fault(planted);
        (before, active())
    });
    assert_eq!(other.join().unwrap(), (vec![], vec!["apply"]));

    plant_fault(None);
    assert!(active().is_empty());
}
