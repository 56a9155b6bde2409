//! Runs the work of the writer and background threads inline, so that the simulation is deterministic.

use engine::{BackgroundWrite, MaintenanceInput, MaintenanceOutput, READ_AHEAD_BYTES, ReadAhead, Store};

#[derive(Default)]
pub struct Inline {
    /// The iterations that a write takes; `None` if the threads do the work.
    turns: Option<u32>,
    write: Option<BackgroundWrite>,
    /// The iterations since `write` was taken.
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

    /// The write in progress, for a caller that cannot wait until it is due.
    pub(super) fn take_write(&mut self) -> Option<BackgroundWrite> {
        self.write.take()
    }

    /// Before an iteration: finishes the work that is due.
    pub(super) fn finish_due_work(
        &mut self,
        mut input: MaintenanceInput,
        store: &Store,
    ) -> Result<MaintenanceInput, engine::Error> {
        if let Some(ahead) = self.read.take() {
            input.read = Some(ahead.read(&store.reader().view(), READ_AHEAD_BYTES)?);
        }
        self.waited = if self.write.is_some() { self.waited + 1 } else { 0 };
        let is_write_due = self.turns.is_none_or(|turns| self.waited > turns);
        if is_write_due && let Some(writing) = self.write.take() {
            input.written = Some(writing.run(&mut |_| {}));
        }
        Ok(input)
    }

    /// After an iteration: takes the work that would go to the threads.
    pub(super) fn take_new_work(&mut self, mut output: MaintenanceOutput) -> MaintenanceOutput {
        if self.is_on() {
            self.write = self.write.take().or(output.write.take());
            self.read = output.read.take();
        }
        output
    }
}
