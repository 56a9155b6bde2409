//! Judges the measurements: fit or unfit for each cluster size, with reasons.

mod rules;
mod show;
mod timeouts;

pub(crate) use rules::judge;
pub(crate) use show::{headline, section, table};
