//! The verdict as stored in a report: fit or unfit for each program, with the measurements behind it.

use bench::measure::Tone;
use serde::{Deserialize, Serialize};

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
