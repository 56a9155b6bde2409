//! The properties that a new thread inherits from the thread that starts it: the signal mask and the scheduling. Also
//! the boot clock, and a thread's sleeps. The only file of this crate with `unsafe`, because the standard
//! library lacks these calls.

use std::time::Duration;
use std::{mem, ptr};

/// The kernel sends these to the thread that has caused them. If they were blocked, it would end the process without
/// running the program's handlers.
const FAULT_SIGNALS: [i32; 7] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGTRAP, libc::SIGSYS, libc::SIGABRT];

/// Blocks the asynchronous signals of this thread while it lives. A thread that starts meanwhile has them blocked from
/// its first instruction on. The C library never blocks its own signals, which `setuid` needs.
pub(crate) struct BlockedSignals {
    previous: libc::sigset_t,
}

impl BlockedSignals {
    pub(crate) fn new() -> BlockedSignals {
        // SAFETY: a `sigset_t` consists of integers, so zeros are a valid value. Each pointer refers to a local
        // variable, and no call keeps it. The calls fail only for invalid constants.
        unsafe {
            let mut blocked: libc::sigset_t = mem::zeroed();
            libc::sigfillset(&mut blocked);
            for signal in FAULT_SIGNALS {
                libc::sigdelset(&mut blocked, signal);
            }
            let mut previous: libc::sigset_t = mem::zeroed();
            libc::pthread_sigmask(libc::SIG_BLOCK, &blocked, &mut previous);
            BlockedSignals { previous }
        }
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        // SAFETY: the call only reads the mask, and accepts a null pointer for the old one.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.previous, ptr::null_mut()) };
    }
}

/// The number of cores on which the calling thread may run. The standard library would also apply the CPU quota.
#[cfg(target_os = "linux")]
pub(crate) fn affinity_cores() -> Option<usize> {
    const CALLER: libc::c_long = 0;

    // One bit for each of 8192 cores, the most that Linux supports.
    let mut cores = [0_u64; 128];
    let cores_bytes = size_of_val(&cores);
    // SAFETY: the kernel writes at most the given number of bytes, which is the size of the array.
    if unsafe { libc::syscall(libc::SYS_sched_getaffinity, CALLER, cores_bytes, cores.as_mut_ptr()) } < 0 {
        return None;
    }
    let count: u32 = cores.into_iter().map(u64::count_ones).sum();
    (count > 0).then_some(count as usize)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn affinity_cores() -> Option<usize> {
    None
}

/// The kernel's number of a thread.
#[derive(Clone, Copy)]
pub(crate) struct KernelThread(#[cfg(target_os = "linux")] libc::c_long);

#[cfg(target_os = "linux")]
impl KernelThread {
    pub(crate) fn current() -> KernelThread {
        // SAFETY: the call has no arguments, and cannot fail.
        KernelThread(unsafe { libc::syscall(libc::SYS_gettid) })
    }

    /// Whether it is known to have the class, the niceness, the cores and the I/O priority of the calling thread.
    pub(crate) fn is_scheduled_like_caller(self) -> bool {
        /// In these system calls, the number 0 means the calling thread.
        const CALLER: KernelThread = KernelThread(0);

        let Some(own) = self.scheduling() else { return false };
        CALLER.scheduling() == Some(own)
    }

    /// These are raw system calls, because musl's `sched_getscheduler` always fails.
    fn scheduling(self) -> Option<Scheduling> {
        const IOPRIO_WHO_PROCESS: libc::c_long = 1;
        const NO_FLAGS: libc::c_long = 0;

        let mut found = Scheduling { attributes: [0; _], cores: [0; _], io_priority: 0 };
        let attributes_bytes = size_of_val(&found.attributes);
        let attributes = found.attributes.as_mut_ptr();
        // SAFETY: the kernel writes at most the given number of bytes, which is the size of the array.
        if unsafe { libc::syscall(libc::SYS_sched_getattr, self.0, attributes, attributes_bytes, NO_FLAGS) }
            < 0
        {
            return None;
        }

        let cores_bytes = size_of_val(&found.cores);
        let cores = found.cores.as_mut_ptr();
        // SAFETY: the kernel writes at most the given number of bytes, which is the size of the array.
        if unsafe { libc::syscall(libc::SYS_sched_getaffinity, self.0, cores_bytes, cores) } < 0 {
            return None;
        }

        // SAFETY: the call takes no pointer.
        found.io_priority = unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, self.0) };
        Some(found)
    }
}

/// These values are only compared.
#[cfg(target_os = "linux")]
#[derive(PartialEq, Eq)]
struct Scheduling {
    /// The first version of `struct sched_attr`, which has the class, the niceness and the real-time priority.
    attributes: [u64; 6],
    /// One bit for each of 1024 cores, as in `cpu_set_t`.
    cores: [u64; 16],
    io_priority: libc::c_long,
}

/// Other systems have no common way to ask for the scheduling of a thread.
#[cfg(not(target_os = "linux"))]
impl KernelThread {
    pub(crate) fn current() -> KernelThread {
        KernelThread()
    }

    pub(crate) fn is_scheduled_like_caller(self) -> bool {
        false
    }
}

/// The time since the machine has started, including the time for which it was suspended. Like the standard library's
/// clocks it comes from the C library, so a tool that replaces those also replaces this one.
pub fn time_since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

    // SAFETY: a `timespec` consists of integers, so zeros are a valid value. The call writes only that local variable,
    // and fails only for an invalid constant.
    let time = unsafe {
        let mut time: libc::timespec = mem::zeroed();
        libc::clock_gettime(CLOCK, &mut time);
        time
    };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// How often the calling thread has slept. Its CPU clock would tell more, but reading that often makes Linux preempt the
/// thread.
#[cfg(target_os = "linux")]
pub(crate) fn count_sleeps() -> Option<libc::c_long> {
    // SAFETY: an `rusage` consists of integers, so zeros are a valid value. The call writes only that local variable.
    unsafe {
        let mut usage: libc::rusage = mem::zeroed();
        (libc::getrusage(libc::RUSAGE_THREAD, &mut usage) == 0).then_some(usage.ru_nvcsw)
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn count_sleeps() -> Option<libc::c_long> {
    None
}
