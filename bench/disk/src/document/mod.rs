//! The JSON report of a run. All tables, HTML pages and comparisons are derived from it.

mod measurement;
mod node_search;

use std::path::Path;

use bench::measure::report::Fact;
use bench::measure::{
    Error, Format, Result, SavedReport, Setup, Tone, printable, public_command, public_path, read_text,
    run_facts,
};
use bench::ssd;
use serde::{Deserialize, Serialize};

use crate::commit::Commit;
use crate::disturb::Disturbance;
use crate::endurance::Endurance;
use crate::environment::Environment;
use crate::matrix::Matrix;
use crate::overtime::OverTime;
pub(crate) use crate::phase::Program;
use crate::predict::Prediction;
use crate::recipes::Recipes;
pub(crate) use measurement::{Figures, LongestWaits, Measurement};
pub(crate) use node_search::{Capacity, NodeSearch, Search, Step};

/// Version 1 differs only in its prediction, which was computed from a model of the machine. It is still readable.
pub(crate) const FORMAT: Format = Format { program: "graven-disk", version: 2 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    #[default]
    Qualify,
    Check,
    Endure,
}

/// How a run ended. Intermediate reports are written as `Unfinished`, because a killed process cannot update them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Ending {
    /// All phases finished. This is the default because older reports lack the field.
    #[default]
    Complete,
    /// Stopped by Ctrl-C or another signal.
    Interrupted,
    /// The run failed or was killed.
    Unfinished,
}

impl Ending {
    pub(crate) fn warning(self) -> Option<&'static str> {
        match self {
            Ending::Complete => None,
            Ending::Interrupted => Some("The run was interrupted: only the finished phases are shown."),
            Ending::Unfinished => Some("The run failed or was killed: only the finished phases are shown."),
        }
    }
}

/// The report of one run. The field of a phase is absent if the phase was not selected or did not finish.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(crate) format: String,
    pub(crate) version: u32,
    pub(crate) kind: Kind,
    pub(crate) program: String,
    /// The start time in seconds since the Unix epoch.
    pub(crate) begun: u64,
    pub(crate) dir: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<String>,
    /// What stores `dir`. Absent for the results of other programs, and in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) setup: Option<Setup>,
    /// A sentence on the file system that has no journal. `qualify` stores it, because its run may have no verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missing_journal: Option<String>,
    /// Whether the run used `--quick`, whose figures are not reliable.
    pub(crate) quick: bool,
    #[serde(default)]
    pub(crate) ending: Ending,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) environment: Option<Environment>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) matrix: Option<Matrix>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recipes: Option<Recipes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<Commit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disturbance: Option<Disturbance>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) over_time: Option<OverTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) prediction: Option<Prediction>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) endurance: Option<Endurance>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) check: Option<Measurement>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node_search: Option<NodeSearch>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verdict: Option<Verdict>,
}

impl Document {
    pub(crate) fn new(dir: &Path, quick: bool) -> Document {
        Document {
            format: FORMAT.program.to_owned(),
            version: FORMAT.version,
            kind: Kind::Qualify,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            begun: base::text::since_epoch().as_secs(),
            dir: public_path(dir),
            command: Some(public_command(FORMAT.program)),
            quick,
            ending: Ending::Unfinished,
            ..Document::default()
        }
    }

    /// What was measured, when and how.
    pub(crate) fn facts(&self) -> Vec<Fact> {
        let run = run_facts(&self.program, self.begun, self.command.as_deref());
        self.setup.iter().flat_map(Setup::facts).chain(run).collect()
    }

    /// A short name for titles and legends: the drive's, or else the directory.
    pub(crate) fn drive_name(&self) -> String {
        self.setup.as_ref().and_then(Setup::drive_name).unwrap_or_else(|| self.dir.clone())
    }

    /// What was measured, in one line for the terminal.
    pub(crate) fn setup_line(&self) -> Option<String> {
        self.setup.as_ref().map(Setup::line)
    }

    /// Whether no phase has stored a result.
    pub(crate) fn is_empty(&self) -> bool {
        let Document { environment, matrix, recipes, commit, .. } = self;
        let Document { disturbance, over_time, prediction, verdict, .. } = self;
        let first = environment.is_none() && matrix.is_none() && recipes.is_none() && commit.is_none();
        first && disturbance.is_none() && over_time.is_none() && prediction.is_none() && verdict.is_none()
    }

    pub(crate) fn read(path: &Path) -> Result<Document> {
        match Saved::read(path)? {
            Saved::Disk(document) => Ok(*document),
            Saved::Drive(_) => Err(Error::Usage(format!(
                "{} is not a report of graven-disk: show it with graven-bench report",
                path.display()
            ))),
        }
    }

    fn parse(path: &Path, saved: &SavedReport) -> Result<Document> {
        if let Some(kind) = saved.kind().filter(|kind| !["qualify", "check", "endure"].contains(kind)) {
            let name = path.display();
            return Err(Error::Usage(format!("{name} is a report of {kind}: give one of qualify --json")));
        }
        let mut document: Document = saved.parse()?;
        document.dir = printable(&document.dir);
        let commit = document.commit.iter_mut().map(|commit| &mut commit.method);
        let prediction = document.prediction.iter_mut().map(|prediction| &mut prediction.method);
        commit.chain(prediction).for_each(normalize_method);
        Ok(document)
    }
}

/// A file that `--json` has written, as `report`, `compare` and `cluster` read it.
pub(crate) enum Saved {
    Disk(Box<Document>),
    /// Of `graven-bench ssd`.
    Drive(Box<ssd::report::Report>),
}

/// The fields that tell which command wrote a report.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Origin {
    format: String,
    kind: String,
}

impl Saved {
    pub(crate) fn read(path: &Path) -> Result<Saved> {
        let (text, advice) =
            (read_text(path)?, "give a file that graven-disk or graven-bench ssd wrote with --json");
        let problem = match serde_json::from_str::<Origin>(&text) {
            Ok(origin) if origin.format == FORMAT.program => {
                return Ok(Saved::Disk(Document::parse(path, &FORMAT.head(path, text)?)?.into()));
            }
            Ok(origin)
                if origin.format == ssd::report::FORMAT.program && origin.kind == ssd::report::KIND =>
            {
                let report: ssd::report::Report = ssd::report::FORMAT.head(path, text)?.parse()?;
                if !report.rows.is_empty() || !report.ceilings.is_empty() {
                    return Ok(Saved::Drive(report.into()));
                }
                "has no measurement: run graven-bench ssd again".to_owned()
            }
            Ok(origin) if origin.format == ssd::report::FORMAT.program => {
                format!("is not a report of a disk: {advice}")
            }
            Err(error) if text.contains("\"format\"") && text.contains("\"graven-") => {
                format!("is a corrupt report: {error}; give the whole file as --json wrote it")
            }
            _ => format!("is not a report: {advice}"),
        };
        Err(Error::Usage(format!("{} {problem}", path.display())))
    }
}

/// Replaces a sync method name from an older report with the server's name for it.
fn normalize_method(method: &mut String) {
    let words = [
        ("DirectDsync", "direct-dsync"),
        ("Dsync", "dsync"),
        ("Fdatasync", "fdatasync"),
        ("Ring", "ring"),
        ("Auto", "auto"),
    ];
    for (old, word) in words {
        if let Some(rest) = method.strip_prefix(old) {
            *method = format!("{word}{rest}");
            return;
        }
    }
}

/// The verdict as stored in a report: fit or unfit for each program, with the measurements behind it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// The overall result: that of the first of `sizes`.
    pub(crate) outcome: Fitness,
    /// Reasons to distrust the result.
    pub(crate) doubts: Vec<String>,
    pub(crate) sizes: Vec<Size>,
    /// The recommended timeouts for a cluster on such disks.
    pub(crate) timeouts: Timeouts,
    /// Older reports lack this and the following fields.
    pub(crate) graven: Option<Judgment>,
    pub(crate) etcd: Option<Judgment>,
    /// The lines that `check` prints.
    #[serde(default)]
    pub(crate) summary: Vec<String>,
}

/// The verdict for one program, with the figures that are predicted for a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Judgment {
    pub(crate) fitness: Fitness,
    pub(crate) p99_us: f64,
    pub(crate) longest_us: f64,
    /// Of a single client.
    pub(crate) puts_per_second: Option<f64>,
    /// Empty for a disk that is fit, like `remedy`.
    pub(crate) cause: String,
    pub(crate) remedy: String,
    /// Whether the opposite verdict is within the error of the measurement.
    #[serde(default)]
    pub(crate) close: bool,
    /// The lowest and the highest p99 that a member may have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) p99_range_us: Option<[f64; 2]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fitness {
    Fit,
    Unfit,
    CouldNotTell,
}

/// A named set of requirements, such as those of a program, and whether the disk meets it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Size {
    pub(crate) name: String,
    #[serde(rename = "answer")]
    pub(crate) fitness: Fitness,
    pub(crate) demands: Vec<Requirement>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Requirement {
    pub(crate) what: String,
    /// The formatted measurement, or empty if there is none.
    pub(crate) found: String,
    /// Why there is no figure although there were samples.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) lacks: String,
    /// The formatted limit.
    pub(crate) bound: String,
    #[serde(rename = "answer")]
    pub(crate) fitness: Fitness,
}

impl Requirement {
    /// The measurement, or the reason why there is none.
    pub(crate) fn found_text(&self) -> &str {
        match (self.found.as_str(), self.lacks.as_str()) {
            ("", "") => "not measured",
            ("", lacks) => lacks,
            (found, _) => found,
        }
    }
}

impl Fitness {
    /// The worse of two results, in the order fit, inconclusive, unfit.
    pub(crate) fn and(self, other: Fitness) -> Fitness {
        match (self, other) {
            (Fitness::Unfit, _) | (_, Fitness::Unfit) => Fitness::Unfit,
            (Fitness::CouldNotTell, _) | (_, Fitness::CouldNotTell) => Fitness::CouldNotTell,
            _ => Fitness::Fit,
        }
    }

    pub(crate) fn tone(self) -> Tone {
        match self {
            Fitness::Fit => Tone::Good,
            Fitness::Unfit => Tone::Bad,
            Fitness::CouldNotTell => Tone::Warn,
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Fitness::Fit => "fit",
            Fitness::Unfit => "unfit",
            Fitness::CouldNotTell => "could not tell",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeouts {
    /// `--heartbeat-interval`
    pub(crate) heartbeat_ms: u64,
    /// `--election-timeout`
    pub(crate) election_ms: u64,
}

#[cfg(test)]
mod tests {
    use bench::measure::write_json;
    use std::fs;

    use super::*;

    #[test]
    fn round_trips_and_rejects_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report.json");
        let document = Document::new(Path::new("/data"), true);
        write_json(&document, &path).unwrap();
        let found = Document::read(&path).unwrap();
        assert_eq!(format!("{found:?}"), format!("{document:?}"));

        let words = ["DirectDsync", "Dsync (the kernel is older than 4.7)", "ring"].map(|old| {
            let mut method = old.to_owned();
            normalize_method(&mut method);
            method
        });
        assert_eq!(words, ["direct-dsync", "dsync (the kernel is older than 4.7)", "ring"]);

        let read_error = |text: &str| {
            fs::write(&path, text).unwrap();
            Document::read(&path).unwrap_err().to_string()
        };
        assert!(read_error("lines").contains("is not a report"));
        assert!(read_error(r#"{"format":"graven-bench","version":1}"#).contains("is not a report"));
        assert!(read_error(r#"{"format":"graven-disk","version":3}"#).contains("use a newer graven-disk"));
        assert!(read_error(r#"{"format":"graven-disk","version":1}"#).contains("is a corrupt report"));
        fs::remove_file(&path).unwrap();
        assert!(Document::read(&path).unwrap_err().to_string().contains("cannot be read"));
    }
}
