//! Checks the invariants that apply to every case. The documentation of the parent module lists them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use test_support::binary;
use tests::picture;

use super::base::{self, Base, Bases};
use super::truth::Truth;
use super::{Expect, Row};
use crate::member::{Launcher, Outcome};

/// The real `gravenutl check`, or one with a planted fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Checker {
    Real,
    /// Drops the findings in files whose path contains this text.
    Blind(&'static str),
}

/// The result of `gravenutl check`.
#[derive(Debug)]
struct Checked {
    code: i32,
    findings: Vec<Place>,
    text: String,
}

/// The location of a finding that is more than a note.
#[derive(Debug, PartialEq, Eq)]
struct Place {
    severity: String,
    file: String,
    page: Option<u64>,
    offset: Option<u64>,
}

pub(crate) fn judge(bases: &Bases, row: &Row, checker: Checker) -> anyhow::Result<()> {
    let base = bases.of(row.from);
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    base::copy(&base.data, &data)?;
    (row.spoil)(&data);
    let before = picture(&data);
    let mut trial = base::trial();
    trial.wrapper.clone_from(&row.trial.wrapper);
    trial.flags.extend(row.trial.flags.iter().cloned());
    let checked = check("check", &trial, &data, checker)?;
    as_expected(&row.expect, &checked)?;
    if row.serve {
        let inspected = check("inspect", &trial, &data, checker)?;
        ensure!(
            (inspected.code, &inspected.findings) == (checked.code, &checked.findings),
            "check says {}: {}, inspect {}: {}",
            checked.code,
            checked.text,
            inspected.code,
            inspected.text
        );
    }
    ensure!(picture(&data) == before, "check or inspect changed something");
    if row.serve {
        let refused = serve(&trial, &data, base, &checked)?;
        ensure!(!refused || picture(&data) == before, "the server refused and changed something");
    }
    Ok(())
}

/// Runs `gravenutl check` or `gravenutl inspect`.
fn check(command: &str, trial: &Launcher, data: &Path, checker: Checker) -> anyhow::Result<Checked> {
    let output = trial
        .wrap(Command::new(binary("gravenutl")).args([command, "--write-out=json"]).arg(data))
        .output()?;
    let (out, err) =
        (String::from_utf8(output.stdout)?, String::from_utf8_lossy(&output.stderr).into_owned());
    let code = output.status.code().with_context(|| format!("{command}: {} {err}", output.status))?;
    ensure!((0..=2).contains(&code) && !err.contains("panicked"), "{command}: {code} {err}");
    if out.is_empty() {
        return Ok(Checked { code, findings: Vec::new(), text: err });
    }
    let report: Value = serde_json::from_str(&out)?;
    let mut findings = Vec::new();
    for finding in report["findings"].as_array().context("a list of findings")? {
        let text = |name: &str| finding[name].as_str().unwrap_or_default().to_owned();
        ensure!(!text("reason").is_empty() && !text("remedy").is_empty(), "a finding says too little: {out}");
        let place = Place {
            severity: text("severity"),
            file: text("file"),
            page: finding["page"].as_u64(),
            offset: finding["offset"].as_u64(),
        };
        let is_lost = matches!(checker, Checker::Blind(part) if place.file.contains(part));
        if place.severity != "note" && !is_lost {
            findings.push(place);
        }
    }
    let code = match checker {
        Checker::Blind(_) if findings.is_empty() => 0,
        _ => code,
    };
    Ok(Checked { code, findings, text: out })
}

fn as_expected(expect: &Expect, checked: &Checked) -> anyhow::Result<()> {
    let (codes, file) = match expect {
        Expect::Sound => (0..=0, None),
        Expect::Damaged(file) => (1..=1, Some(file)),
        Expect::Unknown(file) => (2..=2, Some(file)),
        Expect::Refused => (1..=2, None),
        Expect::Lawful => (0..=2, None),
    };
    let named =
        file.is_none_or(|file| checked.findings.iter().any(|place| place.file.ends_with(file.as_str())));
    ensure!(
        codes.contains(&checked.code) && named,
        "expected {expect:?}, check says {}: {}",
        checked.code,
        checked.text
    );
    Ok(())
}

/// Starts the server. Returns whether it rejected the directory at startup, in which case it must not have changed
/// anything.
fn serve(trial: &Launcher, data: &Path, base: &Base, checked: &Checked) -> anyhow::Result<bool> {
    let (status, said, at_start) = match trial.serve(data)? {
        Outcome::Exited(status, said) => (status, said, true),
        Outcome::Serving(member, endpoint) => {
            let truth = base::run(Truth::of(&endpoint));
            if let Ok(truth) = truth {
                ensure!(truth == base.truth, "the server serves something else");
                ensure!(
                    checked.code == 0,
                    "the server serves everything, check says {}: {}",
                    checked.code,
                    checked.text
                );
                return Ok(false);
            }
            (member.wait().context("the server neither responds nor exits")?, member.log(), false)
        }
    };
    ensure!(!said.contains("panicked"), "the server panicked: {said}");
    ensure!(status.code() == Some(1), "the server ended with {status}: {said}");
    ensure!(checked.code != 0, "check finds nothing, the server: {said}");
    agree(checked, &said)?;
    // Corruption found only during WAL replay stops a member that is already running and may have written.
    Ok(at_start && !said.contains("storage failed; the member stops"))
}

/// The server must name a file that `check` names, and the same page or offset if `check` gives one.
fn agree(checked: &Checked, said: &str) -> anyhow::Result<()> {
    for place in &checked.findings {
        let number =
            |word: &str, number: Option<u64>| number.is_some_and(|n| says(said, &format!("{word} {n}")));
        // Page 0 or offset 0 may mean the whole file.
        let has_place =
            place.page.is_some_and(|page| page > 0) || place.offset.is_some_and(|offset| offset > 0);
        let names_place =
            number("page", place.page) || number("offset", place.offset) || number("byte", place.offset);
        let folder = Path::new(&place.file).parent().and_then(Path::to_str).unwrap_or(&place.file);
        if (said.contains(&place.file) || !has_place && said.contains(folder)) && (!has_place || names_place)
        {
            return Ok(());
        }
    }
    if checked.findings.is_empty() && checked.code == 2 {
        return Ok(());
    }
    bail!("check says {:?}, the server says: {said}", checked.findings)
}

/// Whether `log` contains `phrase`, which ends in a number, with no further digit after it.
fn says(said: &str, phrase: &str) -> bool {
    said.match_indices(phrase).any(|(at, _)| {
        let next = said.as_bytes().get(at + phrase.len());
        next.is_none_or(|byte| !byte.is_ascii_digit())
    })
}
