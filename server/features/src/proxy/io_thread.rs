//! The thread that runs a proxy's connections to members, and its periodic work.

use base::threads;
use tokio::runtime::{Builder, Handle};

use crate::proxy::{Error, periodic};

/// Starts the thread, which runs until the process exits. Other threads may use `Handle::block_on`.
pub(crate) fn start() -> Result<Handle, Error> {
    let runtime = Builder::new_current_thread().enable_io().enable_time().build().map_err(Error::Thread)?;
    let handle = runtime.handle().clone();
    let hold = |pool: &threads::Pool| pool.hold().map_err(Error::Thread);
    let pools = [hold(threads::io())?, hold(net::dial::lookups())?];
    let run = move || {
        let _pools = pools;
        runtime.block_on(periodic::run());
    };
    threads::spawn(threads::Kind::Peers, run).map_err(Error::Thread)?;
    Ok(handle)
}
