//! Re-executes the process, for a repair or to force the member. To its supervisor it stays the same process, with the
//! same id.

use std::ffi::CString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

use anyhow::{Result, bail, ensure};
use rustix::fs::{Mode, OFlags};

use crate::config::{AuditSettings, Flags, LogOutput, Logging, Parsed};

/// The running program, even if an upgrade has replaced or removed its file.
const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// Returns only if the program cannot be executed by its path, through `/proc`, or by the name that started it.
/// It calls `end_run` first. The named pipes of the logs stay open throughout, because a reader usually exits once its
/// pipe has no writer.
pub(in crate::run) fn exec(end_run: impl FnOnce()) -> io::Error {
    let paths = log_paths().unwrap_or_default();
    let _pipes: Vec<OwnedFd> = paths.iter().filter_map(|path| open_pipe(path).ok()?).collect();
    end_run();
    crate::logging::queue::flush();
    let name = env::args_os().next().unwrap_or_default();
    let mut error = io::ErrorKind::NotFound.into();
    for program in programs() {
        error = Command::new(program).arg0(&name).args(env::args_os().skip(1)).exec();
    }
    error
}

/// In the order in which they are tried. After an upgrade the first path ends in " (deleted)", and is not found.
fn programs() -> impl Iterator<Item = PathBuf> {
    let name = env::args_os().next().unwrap_or_default();
    env::current_exe().into_iter().chain([RUNNING_PROGRAM.into(), name.into()])
}

/// Runs the program that [`exec`] would run, with `--help`. That also shows whether its libraries can be loaded.
pub(in crate::run) fn check_executable() -> Result<()> {
    let mut failure = None;
    for program in programs() {
        let mut child = Command::new(&program);
        child.arg("--help").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        match child.status() {
            Ok(status) => {
                ensure!(status.success(), "`{} --help` ends with {status}", program.display());
                return Ok(());
            }
            // Unlike a child, the restart needs no further process.
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory) => {
                return Ok(());
            }
            Err(error) => _ = failure.get_or_insert(format!("cannot execute {}: {error}", program.display())),
        }
    }
    bail!(failure.unwrap_or_default())
}

/// The flags that the re-executed program will have. It reads their files again.
pub(in crate::run) fn read_flags() -> Result<Flags> {
    let parsed = Flags::parse_with_environment(env::args_os().skip(1))?;
    let Parsed::Run(flags) = parsed else { bail!("the flags ask for help") };
    Ok(flags)
}

/// The paths of `--audit-log-path` and `--log-outputs`.
fn log_paths() -> Result<Vec<PathBuf>> {
    let flags = read_flags()?;
    let mut paths = Vec::from_iter(AuditSettings::from_flags(&flags)?.map(|audit| audit.path));
    for output in Logging::from_flags(&flags)?.outputs {
        if let LogOutput::File(path) = output {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Opens a named pipe for writing, with a descriptor that survives [`exec`]. `None` if `path` is no pipe. Fails if the
/// pipe has no reader.
pub(in crate::run) fn open_pipe(path: &Path) -> io::Result<Option<OwnedFd>> {
    if !fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo()) {
        return Ok(None);
    }
    Ok(Some(rustix::fs::open(path, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty())?))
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
