//! Cleanup after a panic. The binaries are built with `panic = "abort"`, so destructors do not run, and directories,
//! files, child processes and keys in a server would be left behind. Their cleanup is therefore also registered here,
//! and the panic hook runs it before the abort.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::panic;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use base::threads::lock;

type Action = Box<dyn FnOnce() + Send>;

struct Registry {
    next: u64,
    actions: BTreeMap<u64, Action>,
}

static REGISTRY: Mutex<Registry> = Mutex::new(Registry { next: 0, actions: BTreeMap::new() });
/// Held while the actions run, so that a second panicking thread cannot abort the process halfway.
static RUNNING: Mutex<()> = Mutex::new(());

/// An action that runs if the process panics while this value is alive.
pub struct PanicCleanup {
    number: u64,
}

impl PanicCleanup {
    /// Registers `action`, which must not panic.
    pub fn new(action: impl FnOnce() + Send + 'static) -> PanicCleanup {
        let mut registry = lock(&REGISTRY);
        let number = registry.next;
        registry.next += 1;
        registry.actions.insert(number, Box::new(action));
        PanicCleanup { number }
    }
}

impl Drop for PanicCleanup {
    fn drop(&mut self) {
        let forgotten = lock(&REGISTRY).actions.remove(&self.number);
        drop(forgotten);
    }
}

/// Installs a panic hook that prints the panic and then runs the registered actions, newest first.
pub fn install_cleanup_hook() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        previous_hook(info);
        let _alone = lock(&RUNNING);
        let actions = std::mem::take(&mut lock(&REGISTRY).actions);
        actions.into_values().rev().for_each(|action| action());
    }));
}

/// Removes a directory that other threads or processes may still be writing to.
pub(crate) fn remove_with_retries(dir: &Path) -> io::Result<()> {
    for attempt in 1..MAX_ATTEMPTS {
        match fs::remove_dir_all(dir) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.exists() => return Ok(()),
            Err(_) if attempt < QUICK_ATTEMPTS => {}
            Err(_) => thread::sleep(RETRY_PAUSE),
        }
    }
    fs::remove_dir_all(dir)
}

/// Each attempt removes the files that it finds, and concurrent writers are about to exit.
const QUICK_ATTEMPTS: usize = 100;
/// The later attempts pause, because NFS and FUSE close a file in the background.
const MAX_ATTEMPTS: usize = 200;
const RETRY_PAUSE: Duration = Duration::from_millis(3);

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::measure::work_dir::{DirOwner, WorkDir};

    const DIR: &str = "GRAVEN_MEASURE_PANICS_IN";

    /// Runs in a child process. It skips the destructors, as a panic that aborts does.
    #[test]
    #[ignore = "the entry point of a child process"]
    fn child_process_panics() {
        let Some(parent) = std::env::var_os(DIR) else { return };
        install_cleanup_hook();
        let owner = DirOwner { program: "graven-test", option: "another DIR" };
        let dir = WorkDir::create(Path::new(&parent), owner).unwrap();
        std::fs::write(dir.path().join("file"), "content").unwrap();
        let (kept, noted) = (Path::new(&parent).join("kept"), Path::new(&parent).join("noted"));
        std::fs::write(&kept, "content").unwrap();
        // Registered after the directory, so it runs before the directory is removed.
        let inside = dir.path().to_owned();
        let cleanup = PanicCleanup::new(move || std::fs::write(noted, inside.exists().to_string()).unwrap());
        drop(PanicCleanup::new(move || std::fs::remove_file(kept).unwrap()));
        std::mem::forget((dir, cleanup));
        let ended = std::thread::spawn(|| assert!(std::env::var_os(DIR).is_none(), "planted")).join();
        assert!(ended.is_err());
        std::process::abort();
    }

    #[test]
    fn a_panic_runs_the_cleanups() {
        let parent = tempfile::tempdir().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([
            "--exact",
            "measure::panic_cleanup::tests::child_process_panics",
            "--ignored",
            "--nocapture",
        ]);
        let output = command.env(DIR, parent.path()).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code().is_none() && message.contains("planted"), "{message}");
        let names = std::fs::read_dir(parent.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.collect();
        names.sort();
        assert_eq!(names, ["kept", "noted"], "{message}");
        assert_eq!(std::fs::read_to_string(parent.path().join("noted")).unwrap(), "true");
    }
}
