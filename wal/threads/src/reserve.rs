//! Starts required threads before the parts that use them exist.
//!
//! So a start fails before it has changed anything, and no optional thread can take the place of a required one.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use crate::kind::Kind;
use crate::start::{body, start};

type Work = SyncSender<Box<dyn FnOnce() + Send>>;

struct Reserved {
    name: String,
    work: Work,
    /// A `JoinHandle<()>`.
    handle: Box<dyn Any>,
}

thread_local! {
    static RESERVED: RefCell<Vec<Reserved>> = const { RefCell::new(Vec::new()) };
}

/// While this lives, a start by the same thread takes a reserved thread of its name, if its work returns `()`. Dropping
/// this ends the others.
#[derive(Default)]
pub struct Reserve(PhantomData<*const ()>);

impl Reserve {
    /// Starts a thread that waits for its work. A loop gets the number 0.
    pub fn add(&self, kind: Kind) -> io::Result<()> {
        let name = [kind.name(), if kind == Kind::Loop { "-0" } else { "" }].concat();
        let (work, assigned): (Work, _) = sync_channel(1);
        let run = move || assigned.recv().map_or((), |run| run());
        let handle = Box::new(start(kind, name.clone(), |builder| builder.spawn(body(kind, run)))?);
        RESERVED.with_borrow_mut(|all| all.push(Reserved { name, work, handle }));
        Ok(())
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        RESERVED.take();
    }
}

pub(crate) fn take<T: 'static>(name: &str) -> Option<(Work, JoinHandle<T>)> {
    let is_match = |thread: &Reserved| thread.name == name && thread.handle.is::<JoinHandle<T>>();
    let take = |all: &mut Vec<Reserved>| all.iter().position(is_match).map(|at| all.remove(at));
    let Reserved { work, handle, .. } = RESERVED.try_with(|all| take(&mut all.borrow_mut())).ok()??;
    Some((work, *handle.downcast().ok()?))
}
