//! The command-line tools: `gravenctl` for a running cluster, and `gravenutl` for the files of a stopped member.

mod cli;
mod ctl;
#[cfg(feature = "testing")]
pub mod parsers;
mod utl;

pub use ctl::{definition as gravenctl_definition, main as gravenctl};
pub use utl::{definition as gravenutl_definition, main as gravenutl};
