//! Injected faults: which operation fails, and how.

use crate::fake_disk::{DATABASE, Op};

/// How an operation fails. Where a variant does not mention an operation, that operation succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Any operation fails with `EIO` and has no effect.
    Eio,
    /// Any operation fails with `ENOSPC` and has no effect.
    Enospc,
    /// An operation that needs a new file descriptor fails with `EMFILE`.
    Emfile,
    /// A write stores its first half, in whole sectors, and reports that count. Other operations fail with `EIO`.
    Short,
    /// Like `Short`, but the write fails with `EIO` too, and its half is not durable.
    Torn,
    /// Any operation takes effect in the page cache, makes nothing durable, and fails with `EIO`.
    Interrupted,
    /// A sync or a durable write fails with `EIO` and loses its data: see [`Op::Lose`].
    LosesData,
    /// A write stores every second sector and fails with `ENOSPC`. A change of length fails with `ENOSPC`.
    Full,
    /// A write reports success and has no effect.
    Ignored,
}

pub(crate) type Hook = Box<dyn FnMut(&Op) -> Option<Fault> + Send>;

#[derive(Default)]
pub(crate) struct Injector {
    pub(crate) operations: u64,
    /// An operation's number, and its fault.
    pub(crate) once: Option<(u64, Fault)>,
    /// Every operation after `once` fails too.
    pub(crate) stops: bool,
    /// The operation that got the fault of `once`.
    pub(crate) failed: Option<Op>,
    /// That fault does not apply to such an operation, so it succeeded.
    pub(crate) had_no_effect: bool,
    pub(crate) hook: Option<Hook>,
    pub(crate) trace: Vec<String>,
}

impl Injector {
    /// Counts an operation on the file `name`, and returns its fault.
    pub(crate) fn next(&mut self, op: &Op, name: &str) -> Option<Fault> {
        let number = self.operations;
        self.operations += 1;
        if let Some((at, fault)) = self.once {
            self.trace.push(format!("{} {name}", op.verb()));
            if number == at {
                self.failed = Some(op.clone());
                return Some(fault);
            }
            if number > at && self.stops {
                return Some(Fault::Eio);
            }
            // After a failed write or sync, other than for lack of space, the engine must leave the database alone.
            if let Some(failed @ (Op::Write { file: DATABASE, .. } | Op::Sync { file: DATABASE })) =
                &self.failed
                && !self.had_no_effect
            {
                let may_retry = fault == Fault::Enospc && failed.takes_space();
                let changes_database = matches!(
                    op,
                    Op::Write { file: DATABASE, .. }
                        | Op::Sync { file: DATABASE }
                        | Op::SetLen { file: DATABASE, .. }
                );
                assert!(
                    may_retry || !changes_database,
                    "{} of the database after a failed {}",
                    op.verb(),
                    failed.verb()
                );
            }
        }
        self.hook.as_mut().and_then(|hook| hook(op))
    }

    /// The operation that was counted last reports success.
    pub(crate) fn succeeded(&mut self) {
        self.had_no_effect |= self.once.is_some_and(|(at, _)| at == self.operations - 1);
    }
}
