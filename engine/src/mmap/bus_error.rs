//! The handler of SIGBUS, which names the page of a map that cannot be read.

use std::sync::Once;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use crate::limits::PAGE_BYTES;

/// The maps of a process that the handler can name.
const MAX_WATCHED: usize = 16;
/// The longest message, and the part of it that a file's name may take.
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_NAME_BYTES: usize = 800;

/// A map registered with the SIGBUS handler. It has only atomics, because a signal handler reads it.
struct Watched {
    /// 0 if this entry is unused.
    start: AtomicUsize,
    len: AtomicUsize,
    /// One pointer, so that the handler cannot combine a name with the length of another.
    name: AtomicPtr<String>,
}

static WATCHED: [Watched; MAX_WATCHED] = [const {
    Watched {
        start: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
        name: AtomicPtr::new(std::ptr::null_mut()),
    }
}; MAX_WATCHED];

/// Returns the index in the table; `None` if that is full.
pub(super) fn register(start: usize, len: usize, name: &str) -> Option<usize> {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(install_handler);
    let claim =
        |entry: &Watched| entry.start.compare_exchange(0, start, Ordering::AcqRel, Ordering::Acquire).is_ok();
    let index = WATCHED.iter().position(claim)?;
    let entry = &WATCHED[index];

    // The name is leaked, because the handler may be reading it. A process opens few databases.
    entry.name.store(Box::into_raw(Box::new(name.to_owned())), Ordering::Release);
    // The length comes last, because the handler skips maps of length zero.
    entry.len.store(len, Ordering::Release);
    Some(index)
}

pub(super) fn unregister(index: usize) {
    // Clear the length first, because the handler skips maps of length zero.
    WATCHED[index].len.store(0, Ordering::Release);
    WATCHED[index].start.store(0, Ordering::Release);
}

fn install_handler() {
    // SAFETY: all zeros is a valid sigaction, and the handler is async-signal-safe. This replaces Rust's stack overflow
    // handler for SIGBUS, which Linux does not need: a stack overflow raises SIGSEGV.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_bus_error as unsafe extern "C" fn(_, _, _) as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigemptyset(&mut action.sa_mask);
        // If this fails, the signal still kills the process, but without a message.
        libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
    }
}

/// Prints one line and raises the signal again with its default action. It neither allocates nor locks.
///
/// # Safety
///
/// Only the kernel may call it.
unsafe extern "C" fn on_bus_error(
    signal: libc::c_int,
    info: *mut libc::siginfo_t,
    _context: *mut libc::c_void,
) {
    // SAFETY: the kernel passes a valid siginfo for a SIGBUS.
    let address = unsafe { (*info).si_addr() } as usize;
    for map in &WATCHED {
        let start = map.start.load(Ordering::Acquire);
        let len = map.len.load(Ordering::Acquire);
        if address < start || address - start >= len {
            continue;
        }
        // SAFETY: `register` has stored a leaked string before the length, which is not zero.
        let name = unsafe { &*map.name.load(Ordering::Acquire) }.as_bytes();
        let byte = (address - start) / PAGE_BYTES * PAGE_BYTES;
        let mut line = Line { bytes: [0; MAX_MESSAGE_BYTES], len: 0 };
        line.push(b"graven: SIGBUS: page ");
        line.number(byte / PAGE_BYTES);
        line.push(b" (byte ");
        line.number(byte);
        line.push(b") of ");
        line.push(&name[..name.len().min(MAX_NAME_BYTES)]);
        line.push(b" can't be read: the device has failed, or the file was truncated\n");
        // SAFETY: the pointer and the length describe `line`. A failure cannot be handled here.
        unsafe { libc::write(2, line.bytes.as_ptr().cast(), line.len) };
        break;
    }
    // SAFETY: both calls are async-signal-safe. The signal is blocked until the handler returns, and then kills.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// A line of text that is built without allocation.
struct Line {
    bytes: [u8; MAX_MESSAGE_BYTES],
    len: usize,
}

impl Line {
    fn push(&mut self, text: &[u8]) {
        let end = self.bytes.len().min(self.len + text.len());
        let fits = end - self.len;
        self.bytes[self.len..end].copy_from_slice(&text[..fits]);
        self.len = end;
    }

    fn number(&mut self, number: usize) {
        let mut digits = [0; 20];
        let mut at = digits.len();
        let mut rest = number;
        loop {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                return self.push(&digits[at..]);
            }
        }
    }
}
