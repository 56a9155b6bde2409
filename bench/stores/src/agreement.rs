//! The comparison of what the stores have returned.

use anyhow::{Result, ensure};

use crate::data::Checksum;
use crate::stores::Kind;

/// The longest sequence of checksums that any store has returned for the same reads.
#[derive(Default)]
pub struct Agreement {
    longest: Vec<Checksum>,
    source: &'static str,
}

impl Agreement {
    /// Fails if the checksums differ from those of an earlier store, as far as both have read.
    pub fn check(&mut self, kind: Kind, checksums: Vec<Checksum>) -> Result<()> {
        let agrees = checksums.iter().zip(&self.longest).all(|(own, other)| own == other);
        ensure!(agrees, "{} and {} returned different data", kind.name(), self.source);
        if checksums.len() > self.longest.len() {
            *self = Agreement { longest: checksums, source: kind.name() };
        }
        Ok(())
    }
}
