//! Reads the reports in `tests/reports`, and shows a changed one with `graven-disk report`.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use super::disk;

pub(super) fn file(name: &str, ending: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/reports").join(name).with_extension(ending)
}

pub(super) fn read(name: &str) -> Value {
    serde_json::from_str(&fs::read_to_string(file(name, "json")).unwrap()).unwrap()
}

pub(super) fn written(dir: &TempDir, name: &str, report: &Value) -> PathBuf {
    let path = dir.path().join(name);
    fs::write(&path, report.to_string()).unwrap();
    path
}

/// The text and the page.
pub(super) fn shown(report: &Value) -> (String, String) {
    let dir = TempDir::new().unwrap();
    let report = written(&dir, "report.json", report);
    let page = dir.path().join("page.html");
    let output = disk(&["report"]).arg(&report).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(disk(&["report", "--html"]).args([&page, &report]).status().unwrap().success());
    (String::from_utf8(output.stdout).unwrap(), fs::read_to_string(page).unwrap().replace("&nbsp;", " "))
}
