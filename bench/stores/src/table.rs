//! The measured rates, and the comparison of what the stores returned.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::data::Checksum;
use crate::rows::Row;
use crate::stores::Kind;

/// Keys per second in each round.
#[derive(Default)]
pub struct Table(BTreeMap<Row, BTreeMap<Kind, Vec<f64>>>);

impl Table {
    pub fn add(&mut self, row: Row, kind: Kind, keys_per_second: f64) {
        self.0.entry(row).or_default().entry(kind).or_default().push(keys_per_second);
    }

    /// Prints the medians as Markdown.
    pub fn print(&self, keys: u64) {
        let Some(first) = self.0.values().next() else { return };
        let names: Vec<_> = first.keys().map(|kind| kind.name()).collect();
        println!("| {keys} keys, 1,000 keys/s | {} | Graven / best other |", names.join(" | "));
        println!("|---|{}", "---:|".repeat(names.len() + 1));
        for (row, rates) in &self.0 {
            let mut medians: BTreeMap<_, _> =
                rates.iter().map(|(kind, rates)| (*kind, median(rates))).collect();
            let cells: Vec<_> = medians.values().map(|rate| thousands(*rate)).collect();
            let ratio = match (medians.remove(&Kind::Graven), medians.into_values().reduce(f64::max)) {
                (Some(graven), Some(best)) => format!("{:.2}", graven / best),
                _ => String::new(),
            };
            println!("| {} | {} | {ratio} |", row.title(), cells.join(" | "));
        }
        println!();
    }
}

pub fn median(rates: &[f64]) -> f64 {
    let mut sorted = rates.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

fn thousands(rate: f64) -> String {
    format!("{:.*}", usize::from(rate < 100_000.0), rate / 1000.0)
}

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
