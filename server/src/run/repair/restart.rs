//! Re-executes the process for a repair. To its supervisor it stays the same process, with the same id.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, io};

/// The running program, even if an upgrade has replaced or removed its file.
const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// Returns only if the program cannot be executed by its path, through `/proc`, or by the name that started it.
pub(in crate::run) fn exec() -> io::Error {
    let name = env::args_os().next().unwrap_or_default();
    let run = |program: &Path| Command::new(program).arg0(&name).args(env::args_os().skip(1)).exec();
    if let Ok(path) = env::current_exe() {
        // After an upgrade the path ends in " (deleted)", and is not found.
        let _ = run(&path);
    }
    let _ = run(Path::new(RUNNING_PROGRAM));
    run(Path::new(&name))
}

/// A process that was executed through `/proc` is named `exe`, so `pidof` and `ps -C` would not find it. Call this on
/// the main thread.
pub(super) fn restore_process_name() {
    let program = env::args_os().next().unwrap_or_default();
    if rustix::thread::name().is_ok_and(|name| name.as_bytes() == b"exe")
        && let Ok(name) = CString::new(Path::new(&program).file_name().unwrap_or_default().as_bytes())
    {
        // The name affects only what tools show.
        let _ = rustix::thread::set_name(&name);
    }
}
