//! The result of `check --find-nodes`.

use serde::{Deserialize, Serialize};

use super::{Fitness, Judgment};
use crate::phase::Program;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSearch {
    pub(crate) graven: Capacity,
    pub(crate) etcd: Capacity,
}

/// The largest cluster for one program. The first three fields are those of the search with the lowest result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Capacity {
    pub(crate) nodes: Option<u32>,
    pub(crate) at_least: bool,
    pub(crate) steps: Vec<Step>,
    /// The highest result of a search. Older reports lack this and `searches`.
    pub(crate) highest_nodes: Option<u32>,
    /// In the order in which they ran.
    #[serde(default)]
    pub(crate) searches: Vec<Search>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Search {
    /// Decides the arrivals.
    pub(crate) seed: u32,
    /// That of the last step, if it was fit.
    pub(crate) nodes: Option<u32>,
    /// Whether `nodes` is the highest count that the search may report.
    pub(crate) at_least: bool,
    /// In the order in which they ran.
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) nodes: u32,
    pub(crate) seconds: f64,
    /// Whether this is one of the longer steps that follow the search.
    pub(crate) confirms: bool,
    #[serde(flatten)]
    pub(crate) judgment: Judgment,
}

impl NodeSearch {
    pub(crate) fn of(&self, program: Program) -> &Capacity {
        [&self.graven, &self.etcd][program as usize]
    }
}

impl Capacity {
    /// The search with the lowest result, without its seed.
    pub(crate) fn lowest(&self) -> Search {
        Search { seed: 0, nodes: self.nodes, at_least: self.at_least, steps: self.steps.clone() }
    }

    /// An older report has a single search, whose seed was 0.
    pub(crate) fn all_searches(&self) -> Vec<Search> {
        if self.searches.is_empty() { vec![self.lowest()] } else { self.searches.clone() }
    }
}

impl Search {
    /// Whether the last step was unfit. Without that and without a count, the result is unknown.
    pub(crate) fn found_none(&self) -> bool {
        self.steps.last().is_some_and(|step| step.judgment.fitness == Fitness::Unfit)
    }
}
