//! The cleanup after the device could not read a page of a mapped database.
//!
//! The kernel then sends `SIGBUS`, which would end the process and leave its files. The thread that gets the signal
//! cannot continue, so it stops for good, and another thread removes the files and ends the process.

#![expect(unsafe_code, reason = "no safe call replaces the handler of the standard library")]

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::measure::{Error, Result, remove_with_retries};

const MESSAGE: &str = "\ngraven-bench: the device could not read a page of a database: I/O error (SIGBUS)\n";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static HAS_ARRIVED: AtomicBool = AtomicBool::new(false);

/// After `SIGBUS`, removes the work directory `dir` and exits with 1.
pub(crate) fn clean_up_after_bus_error(dir: &Path) -> Result<()> {
    let owned = dir.to_owned();
    let watch = move || {
        while !HAS_ARRIVED.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
        }
        // The stopped thread may hold the lock of stderr.
        let _ = rustix::io::write(std::io::stderr(), MESSAGE.as_bytes());
        let _ = remove_with_retries(&owned);
        std::process::exit(1);
    };
    thread::Builder::new().spawn(watch).map_err(Error::io("start a thread for", dir))?;
    let handler: extern "C" fn(libc::c_int) = stop_thread;
    // SAFETY: the handler is async-signal-safe.
    unsafe { libc::signal(libc::SIGBUS, handler as libc::sighandler_t) };
    Ok(())
}

extern "C" fn stop_thread(_signal: libc::c_int) {
    HAS_ARRIVED.store(true, Ordering::Relaxed);
    loop {
        // SAFETY: `pause` has no arguments, and is async-signal-safe.
        unsafe { libc::pause() };
    }
}
