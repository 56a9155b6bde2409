//! Checks the invariants that apply to every case. The documentation of the parent module lists them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use harness::test_support::{TestCommand, binary, memory_dir, with_memory_limit};
use serde_json::Value;
use tests::dir_contents;

use super::base::{self, Base, Bases};
use super::served_state::ServedState;
use super::{Case, Expect};

/// The real `gravenutl check`, or one with a planted fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Checker {
    Real,
    /// Drops the findings in files whose path contains this text.
    Blind(&'static str),
}

#[derive(Debug)]
struct CheckReport {
    code: i32,
    findings: Vec<Location>,
    text: String,
}

/// The location of a finding that is more than a note.
#[derive(Debug, PartialEq, Eq)]
struct Location {
    severity: String,
    file: String,
    page: Option<u64>,
    offset: Option<u64>,
}

pub(crate) fn run_case(bases: &Bases, case: &Case, checker: Checker) -> anyhow::Result<()> {
    let base = bases.of(case.origin);
    let dir = memory_dir();
    let data = dir.path().join("data");
    base::copy(&base.data, &data)?;
    (case.corrupt)(&data);
    let before = dir_contents(&data);
    let report = check("check", &case.wrapper, &data, checker)?;
    as_expected(&case.expect, &report)?;
    if case.serve {
        let inspected = check("inspect", &case.wrapper, &data, checker)?;
        ensure!(
            (inspected.code, &inspected.findings) == (report.code, &report.findings),
            "check reports {}: {}, inspect {}: {}",
            report.code,
            report.text,
            inspected.code,
            inspected.text
        );
    }
    ensure!(dir_contents(&data) == before, "check or inspect changed something");
    if case.serve {
        let rejected = serve(&case.wrapper, &data, base, &report)?;
        // A start caches its measurement of the disk if the earlier starts ran out of time for theirs.
        let mut after = dir_contents(&data);
        after.retain(|path, _| before.contains_key(path) || !path.ends_with("wal-method"));
        ensure!(!rejected || after == before, "the server rejected the directory but changed it");
    }
    Ok(())
}

fn check(command: &str, wrapper: &[String], data: &Path, checker: Checker) -> anyhow::Result<CheckReport> {
    let mut gravenutl = Command::for_test(binary("gravenutl"));
    gravenutl.args([command, "--write-out=json"]).arg(data);
    let output = with_memory_limit(wrapper, &gravenutl).output()?;
    let (out, err) =
        (String::from_utf8(output.stdout)?, String::from_utf8_lossy(&output.stderr).into_owned());
    let code = output.status.code().with_context(|| format!("{command}: {} {err}", output.status))?;
    ensure!((0..=2).contains(&code) && !err.contains("panicked"), "{command}: {code} {err}");
    if out.is_empty() {
        return Ok(CheckReport { code, findings: Vec::new(), text: err });
    }
    let json: Value = serde_json::from_str(&out)?;
    let mut findings = Vec::new();
    for finding in json["findings"].as_array().context("a list of findings")? {
        let text = |name: &str| finding[name].as_str().unwrap_or_default().to_owned();
        ensure!(
            !text("reason").is_empty() && !text("remedy").is_empty(),
            "a finding lacks its reason or remedy: {out}"
        );
        let location = Location {
            severity: text("severity"),
            file: text("file"),
            page: finding["page"].as_u64(),
            offset: finding["offset"].as_u64(),
        };
        let is_lost = matches!(checker, Checker::Blind(part) if location.file.contains(part));
        if location.severity != "note" && !is_lost {
            findings.push(location);
        }
    }
    let code = match checker {
        Checker::Blind(_) if findings.is_empty() => 0,
        _ => code,
    };
    Ok(CheckReport { code, findings, text: out })
}

fn as_expected(expect: &Expect, report: &CheckReport) -> anyhow::Result<()> {
    let (codes, file) = match expect {
        Expect::Intact => (0..=0, None),
        Expect::Corrupt(file) => (1..=1, Some(file)),
        Expect::Unknown(file) => (2..=2, Some(file)),
        Expect::Rejected => (1..=2, None),
        Expect::Any => (0..=2, None),
    };
    let named =
        file.is_none_or(|file| report.findings.iter().any(|location| location.file.ends_with(file.as_str())));
    ensure!(
        codes.contains(&report.code) && named,
        "expected {expect:?}, check reports {}: {}",
        report.code,
        report.text
    );
    Ok(())
}

/// Starts the server. Returns whether it rejected the directory at startup, in which case it must not have changed
/// anything.
fn serve(wrapper: &[String], data: &Path, base: &Base, report: &CheckReport) -> anyhow::Result<bool> {
    let mut member = base::start(wrapper, data, &[]);
    let address = member.find_address()?;
    if let Some(address) = address
        && let Ok(served_state) = base::run(ServedState::of(&address.to_string()))
    {
        ensure!(served_state == base.served_state, "the server serves a different state");
        ensure!(
            report.code == 0,
            "the server serves everything, check reports {}: {}",
            report.code,
            report.text
        );
        return Ok(false);
    }
    let status = member.wait().context("the server neither responds nor exits")?;
    let log = member.log();
    ensure!(!log.contains("panicked"), "the server panicked: {log}");
    ensure!(status.code() == Some(1), "the server exited with {status}: {log}");
    ensure!(report.code != 0, "check finds nothing, the server: {log}");
    agree(report, &log)?;
    // Corruption found only during WAL replay stops a member that is already running and may have written.
    Ok(address.is_none() && !log.contains("storage failed; the member stops"))
}

/// The server must name a file that `check` names, and the same page or offset if `check` gives one.
fn agree(report: &CheckReport, log: &str) -> anyhow::Result<()> {
    for location in &report.findings {
        let number =
            |word: &str, number: Option<u64>| number.is_some_and(|n| mentions(log, &format!("{word} {n}")));
        // Page 0 or offset 0 may mean the whole file.
        let has_location =
            location.page.is_some_and(|page| page > 0) || location.offset.is_some_and(|offset| offset > 0);
        let names_location = number("page", location.page)
            || number("offset", location.offset)
            || number("byte", location.offset);
        let dir = Path::new(&location.file).parent().and_then(Path::to_str).unwrap_or(&location.file);
        if (log.contains(&location.file) || !has_location && log.contains(dir))
            && (!has_location || names_location)
        {
            return Ok(());
        }
    }
    if report.findings.is_empty() && report.code == 2 {
        return Ok(());
    }
    bail!("check reports {:?}, the server logged: {log}", report.findings)
}

/// Whether `log` contains `phrase`, which ends in a number, with no further digit after it.
fn mentions(log: &str, phrase: &str) -> bool {
    log.match_indices(phrase).any(|(at, _)| {
        let next = log.as_bytes().get(at + phrase.len());
        next.is_none_or(|byte| !byte.is_ascii_digit())
    })
}
