//! The workload's step with several writes in flight, which run and complete in random orders.

use std::collections::VecDeque;

use rand::RngExt;
use wal::{Batch, Error, MAX_WRITES_IN_FLIGHT, Wal, Write, WriteDepth};

use super::workload::Workload;
use crate::support::Model;

#[derive(Default)]
struct InFlight {
    writes: Vec<Write>,
    /// The log's contents with each batch that is not yet reported as durable, oldest first.
    models: VecDeque<Model>,
}

impl Workload {
    pub(super) fn overlap_writes(&mut self, wal: &mut Wal) -> Result<(), Error> {
        wal.set_write_depth(WriteDepth::Fixed(self.rng.random_range(1..=MAX_WRITES_IN_FLIGHT)));
        let mut in_flight = InFlight::default();
        let mut batches = self.rng.random_range(2..12);
        while batches > 0 || !in_flight.writes.is_empty() {
            let action = self.rng.random_range(0..10);
            if batches > 0 && (action < 5 || in_flight.writes.is_empty()) {
                batches -= 1;
                self.prepare(wal, &mut in_flight)?;
                continue;
            }
            let at = self.rng.random_range(0..in_flight.writes.len());
            match action {
                5 => in_flight.writes[at].wait(),
                6 => self.release(wal)?,
                _ => {
                    let write = in_flight.writes.remove(at);
                    self.complete(wal, write, &mut in_flight)?;
                }
            }
            assert_eq!(wal.writes_in_flight(), in_flight.models.len());
        }
        Ok(())
    }

    fn prepare(&mut self, wal: &mut Wal, in_flight: &mut InFlight) -> Result<(), Error> {
        let mut with = in_flight.models.back().unwrap_or(&self.expected.acknowledged).clone();
        let (entries, hard_state) = self.batch(wal, with.entries.last().map_or(0, |entry| entry.index));
        let mut write = match wal.prepare(&Batch { entries: &entries, hard_state }) {
            Ok(Some(write)) => write,
            Ok(None) | Err(Error::NoSegment { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        with.append(&entries, hard_state);
        self.expected.in_flight.push(with.clone());
        self.record_expected();
        // Otherwise its frame may still have to be encoded when the next one is prepared.
        if self.rng.random_bool(0.7) {
            write.start();
        }
        in_flight.models.push_back(with);
        in_flight.writes.push(write);
        Ok(())
    }

    fn complete(&mut self, wal: &mut Wal, write: Write, in_flight: &mut InFlight) -> Result<(), Error> {
        match wal.complete(write) {
            Ok(0) => {}
            Ok(durable) => {
                self.expected.confirm(in_flight.models.drain(..durable).next_back().unwrap());
                self.expected.in_flight.extend(in_flight.models.iter().cloned());
                self.record_expected();
            }
            // Other batches follow. Recovery may find the forgotten ones until one of those is durable.
            Err(Error::NoSegment { .. }) => {
                assert!(in_flight.writes.is_empty(), "only the last write reports the full disk");
                in_flight.models.clear();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
