//! The command-line tools: `gravenctl` for a running cluster, and `gravenutl` for the files of a stopped member.

mod cli;
mod ctl;
mod utl;

pub use ctl::{definition as gravenctl_definition, main as gravenctl};
pub use utl::{definition as gravenutl_definition, main as gravenutl};

/// Entry points to the input parsers, for fuzzing.
#[cfg(feature = "testing")]
pub mod parsers {
    /// Parses a text as `txn` does, and each of its lines as `watch -i` does. Nothing is sent or executed.
    pub fn script(text: &[u8]) {
        crate::ctl::read_script(text);
    }
}
