//! Numbers the connections of all loops, and knows the loop of each. A call needs it only if its connection has moved
//! or closed.

use std::sync::PoisonError;

use base::mutants::fault;

use super::{LoopId, Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Directory(Mutex<Table>);

#[derive(Default)]
struct Table {
    loops: Vec<Option<LoopId>>,
    vacant: Vec<u32>,
}

impl Directory {
    pub(crate) fn open(&self, at: LoopId) -> u32 {
        let Table { loops, vacant } = &mut *self.table();
        let connection = vacant.pop().unwrap_or_else(|| {
            loops.push(None);
            (loops.len() - 1) as u32
        });
        loops[connection as usize] = Some(at);
        connection
    }

    pub(crate) fn close(&self, connection: u32) {
        let mut table = self.table();
        table.loops[connection as usize] = None;
        table.vacant.push(connection);
    }

    /// `send` puts the connection into the inbox of `to`. It runs under the lock, so that the connection precedes all
    /// items that are forwarded there.
    pub(crate) fn record_move(&self, connection: u32, to: LoopId, send: impl FnOnce()) {
        fault!(LoopFault::RecordsMoveLate, {
            send();
            return self.table().loops[connection as usize] = Some(to);
        });
        let mut table = self.table();
        table.loops[connection as usize] = Some(to);
        send();
    }

    pub(crate) fn find(&self, connection: u32) -> Option<LoopId> {
        *self.table().loops.get(connection as usize)?
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
