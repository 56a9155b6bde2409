//! The result of `check --find-nodes`.

use serde::{Deserialize, Serialize};

use super::Judgment;
use crate::phase::Program;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSearch {
    pub(crate) graven: Capacity,
    pub(crate) etcd: Capacity,
}

/// The largest cluster for one program.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// That of the last step, if it was fit.
    pub(crate) nodes: Option<u32>,
    /// Whether `nodes` is the top of the range.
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
