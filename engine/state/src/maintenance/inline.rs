//! Runs the work of the writer and background threads inline, so that the simulation is deterministic.

use engine::{BackgroundWrite, MaintenanceInput, MaintenanceOutput, READ_AHEAD_BYTES, ReadAhead, Store};

#[derive(Default)]
pub struct Inline {
    /// The iterations that a write takes; `None` if the threads do the work.
    turns: Option<u32>,
    write: Option<BackgroundWrite>,
    waited: u32,
    read: Option<ReadAhead>,
}

impl Inline {
    pub fn turn_on(&mut self, turns: u32) {
        self.turns = Some(turns);
    }

    pub(super) fn is_on(&self) -> bool {
        self.turns.is_some()
    }

    /// Before an iteration: finishes the work that is due.
    pub(super) fn give(
        &mut self,
        mut given: MaintenanceInput,
        store: &Store,
    ) -> Result<MaintenanceInput, engine::Error> {
        if let Some(ahead) = self.read.take() {
            given.read = Some(ahead.read(&store.reader().view(), READ_AHEAD_BYTES)?);
        }
        self.waited = if self.write.is_some() { self.waited + 1 } else { 0 };
        if let Some(writing) = self.write.take_if(|_| Some(self.waited) > self.turns) {
            given.written = Some(writing.run(&mut |_| {}));
        }
        Ok(given)
    }

    /// After an iteration: takes the work that would go to the threads.
    pub(super) fn take(&mut self, mut turn: MaintenanceOutput) -> MaintenanceOutput {
        if self.is_on() {
            self.write = self.write.take().or(turn.write.take());
            self.read = turn.read.take();
        }
        turn
    }
}
