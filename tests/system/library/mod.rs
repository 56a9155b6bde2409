//! The library `graven`: its directory in the hands of the programs, and a member inside a program.

mod contents;
mod directory;
mod embedded;
mod embedded_members;
mod example;
mod releases;
