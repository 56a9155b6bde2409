//! What a program does to its own process and threads, and what the store's threads have when they start.
#![expect(unsafe_code, reason = "the standard library has no signal masks, scheduling classes or setuid")]

use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::sync::Mutex;
use std::{fs, mem, ptr, thread};

use harness::test_support::{Process, child_command};
use rustix::process::{Resource, Rlimit, getpriority_process, getrlimit, setpriority_process, setrlimit};

/// A user and a group without privileges.
pub(super) const SERVICE: u32 = 61234;

/// Each of them ends a process that has a thread which does not block it.
pub(super) const SIGNALS: [i32; 6] =
    [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGUSR1, libc::SIGALRM, libc::SIGIO];

/// Runs a test of `host_process` in a child, and returns its output. The child begins with [`SIGNALS`] blocked, so that
/// the main thread of the test harness takes none.
pub(super) fn run_child(test: &str, argument: &str) -> String {
    let mut command = child_command(&format!("host_process::{test}"), argument);
    let block = || {
        block_signals();
        Ok(())
    };
    // SAFETY: `block_signals` makes only calls that are allowed after a fork.
    unsafe { command.pre_exec(block) };
    let child = Process::spawn(&mut command).unwrap();
    let status = child.wait().unwrap();
    assert!(status.success() && child.log().contains("1 passed"), "{argument}: {status}: {}", child.log());
    child.log()
}

/// Reports a skip if it is false.
pub(super) fn is_root_or_skip() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        harness::test_size::skip("chroot and setuid need root");
    }
    is_root
}

/// Gives this thread, and those that it starts, a mount namespace of their own. Returns whether it may.
#[cfg(target_os = "linux")]
pub(super) fn unshare_mounts() -> bool {
    // SAFETY: the call takes no pointer.
    unsafe { libc::unshare(libc::CLONE_NEWNS) == 0 }
}

/// Reports a skip if it is false.
#[cfg(target_os = "linux")]
pub(super) fn may_mount_or_skip() -> bool {
    let may_mount = thread::spawn(unshare_mounts).join().unwrap();
    if !may_mount {
        harness::test_size::skip("a mount namespace needs root");
    }
    may_mount
}

pub(super) fn give_to_service(path: &Path) {
    chown(path, Some(SERVICE), Some(SERVICE)).unwrap();
}

/// Asserts that everything from `path` down belongs to [`SERVICE`], who may read and write it.
pub(super) fn assert_owned_by_service(path: &Path) {
    let found = fs::metadata(path).unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o600), (SERVICE, SERVICE, 0o600), "{path:?}");
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_owned_by_service(&entry.unwrap().path());
    }
}

/// The C library changes all threads.
pub(super) fn become_service() {
    // SAFETY: the calls take no pointer.
    unsafe {
        assert_eq!(libc::setgid(SERVICE), 0);
        assert_eq!(libc::setuid(SERVICE), 0);
    }
}

/// Changes this thread, and those that it starts. `mask` has a bit for each of the first 32 capabilities.
#[cfg(target_os = "linux")]
pub(super) fn keep_capabilities(mask: u32) {
    const VERSION_3: u32 = 0x2008_0522;
    // SAFETY: the arrays have the layouts of the call's header, and of its effective, permitted and inheritable sets.
    let result = unsafe { libc::syscall(libc::SYS_capset, &mut [VERSION_3, 0], &[mask, mask, 0, 0, 0, 0]) };
    assert_eq!(result, 0);
}

pub(super) fn set_effective_user(user: u32) {
    // SAFETY: the call takes no pointer.
    assert_eq!(unsafe { libc::seteuid(user) }, 0);
}

pub(super) fn change_root(dir: &Path) {
    std::os::unix::fs::chroot(dir).unwrap();
    std::env::set_current_dir("/").unwrap();
}

/// Closes stdin, stdout and stderr while `body` runs, as a daemon does.
pub(super) fn without_stdio<T>(body: impl FnOnce() -> T) -> T {
    // SAFETY: the calls take no pointer. No value owns the standard descriptors, or the copies.
    unsafe {
        let copies = [0, 1, 2].map(|standard| (libc::fcntl(standard, libc::F_DUPFD_CLOEXEC, 3), standard));
        (0..3).for_each(|standard| _ = libc::close(standard));
        let result = body();
        for (copy, standard) in copies {
            libc::dup2(copy, standard);
            libc::close(copy);
        }
        result
    }
}

/// Only descriptors below `limit` can be opened while this lives.
pub(super) struct DescriptorLimit(Rlimit);

impl DescriptorLimit {
    pub(super) fn lower_to(limit: u64) -> DescriptorLimit {
        let previous = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..previous }).unwrap();
        DescriptorLimit(previous)
    }
}

impl Drop for DescriptorLimit {
    fn drop(&mut self) {
        setrlimit(Resource::Nofile, self.0).unwrap();
    }
}

fn signal_set(signals: &[i32]) -> libc::sigset_t {
    // SAFETY: zeros are a valid set, and the calls keep no pointer.
    unsafe {
        let mut set = mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in signals {
            libc::sigaddset(&mut set, *signal);
        }
        set
    }
}

pub(super) fn block_signals() {
    // SAFETY: the call only reads the set.
    unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &signal_set(&SIGNALS), ptr::null_mut()) };
}

pub(super) fn unblock_signals() {
    // SAFETY: the call only reads the set.
    unsafe { libc::pthread_sigmask(libc::SIG_UNBLOCK, &signal_set(&SIGNALS), ptr::null_mut()) };
}

pub(super) fn is_blocked(signal: i32) -> bool {
    let mut mask = signal_set(&[]);
    // SAFETY: without a new mask, the call only writes the current one.
    unsafe {
        libc::pthread_sigmask(libc::SIG_BLOCK, ptr::null(), &mut mask);
        libc::sigismember(&mask, signal) == 1
    }
}

/// Blocks the signal, sends it to this process, and takes it. The kernel ends the process if any thread would take it.
pub(super) fn send_and_wait(signal: i32) {
    block_signals();
    let mut taken = 0;
    // SAFETY: the pointers refer to local values.
    unsafe {
        assert_eq!(libc::kill(libc::getpid(), signal), 0);
        assert_eq!(libc::sigwait(&signal_set(&[signal]), &mut taken), 0);
    }
    assert_eq!(taken, signal);
    unblock_signals();
}

/// How a program lowers the share of one of its threads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Demotion {
    Niceness(i32),
    BatchClass,
    OneCore,
    LowIoPriority,
}

const IOPRIO_WHO_PROCESS: libc::c_long = 1;
const THIS_THREAD: libc::c_long = 0;

impl Demotion {
    /// Changes the calling thread. musl has the calls for classes only as system calls.
    pub(super) fn apply(self) {
        const LOWEST_BEST_EFFORT: libc::c_long = (2 << 13) | 7;

        let mut cores = Scheduling::current().cores;
        let first = cores.iter().position(|word| *word != 0).unwrap();
        cores[first] = 1 << cores[first].trailing_zeros();
        cores[first + 1..].fill(0);
        let batch = libc::c_long::from(libc::SCHED_BATCH);
        // SAFETY: the calls only read the values behind the pointers, which have the sizes that the kernel expects.
        let result = unsafe {
            match self {
                Demotion::Niceness(added) => {
                    return setpriority_process(None, getpriority_process(None).unwrap() + added).unwrap();
                }
                Demotion::BatchClass => {
                    libc::syscall(libc::SYS_sched_setscheduler, THIS_THREAD, batch, &0_i32)
                }
                Demotion::OneCore => {
                    libc::syscall(libc::SYS_sched_setaffinity, THIS_THREAD, size_of_val(&cores), &cores)
                }
                Demotion::LowIoPriority => {
                    libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, THIS_THREAD, LOWEST_BEST_EFFORT)
                }
            }
        };
        assert_eq!(result, 0, "{self:?}");
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Scheduling {
    niceness: i32,
    class: libc::c_long,
    io_priority: libc::c_long,
    cores: [u64; 16],
}

impl Scheduling {
    pub(super) fn current() -> Scheduling {
        let niceness = getpriority_process(None).unwrap();
        let mut cores = [0; 16];
        // SAFETY: the kernel writes at most the size of the array.
        unsafe {
            libc::syscall(libc::SYS_sched_getaffinity, THIS_THREAD, size_of_val(&cores), &mut cores);
            let class = libc::syscall(libc::SYS_sched_getscheduler, THIS_THREAD);
            let io_priority = libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, THIS_THREAD);
            Scheduling { niceness, class, io_priority, cores }
        }
    }
}

/// A thread of a store, before its first work.
#[derive(Debug)]
struct Started {
    name: String,
    scheduling: Scheduling,
    blocks_signals: bool,
    blocks_faults: bool,
}

static STARTED: Mutex<Vec<Started>> = Mutex::new(Vec::new());

/// Makes this thread like that of a program: it blocks no signal. From now on, the store's threads are recorded.
pub(super) fn begin_program() {
    unblock_signals();
    base::threads::when_each_starts(|| {
        let started = Started {
            name: thread::current().name().unwrap().to_owned(),
            scheduling: Scheduling::current(),
            blocks_signals: SIGNALS.into_iter().chain([libc::SIGCHLD, libc::SIGRTMAX()]).all(is_blocked),
            blocks_faults: is_blocked(libc::SIGBUS) || is_blocked(libc::SIGSEGV),
        };
        STARTED.lock().unwrap().push(started);
    });
}

/// Checks the threads that have started since the last call, and returns their names. The caller has opened the store.
pub(super) fn check_started_threads() -> Vec<String> {
    let started = mem::take(&mut *STARTED.lock().unwrap());
    for thread in &started {
        assert!(thread.blocks_signals && !thread.blocks_faults, "{thread:?}");
        // Such a thread may stand in for one caller, which waits for it.
        if thread.name != "graven-job" {
            assert_eq!(thread.scheduling, Scheduling::current(), "{}", thread.name);
        }
    }
    started.into_iter().map(|thread| thread.name).collect()
}
