//! What every layer uses: threads, planted faults, text formats and durable files.

pub mod files;
pub mod mutants;
pub mod text;
pub mod threads;
