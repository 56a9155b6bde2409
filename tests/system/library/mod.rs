//! The library `graven`: its directory in the hands of the programs, and a member inside a program.

pub(crate) mod contents;
mod deadlines;
pub(crate) mod directory;
mod embedded;
mod embedded_members;
mod example;
pub(crate) mod releases;
pub(crate) mod restores;
