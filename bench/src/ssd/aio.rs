//! Asynchronous direct I/O through Linux's native AIO, as fio's `libaio` has it. Containers allow it, unlike io_uring.

#![expect(unsafe_code, reason = "the kernel uses a buffer after the call that submits it")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use crate::measure::AlignedBuffer;

/// `struct iocb` of `linux/aio_abi.h`.
#[derive(Default)]
#[repr(C)]
struct Request {
    slot: u64,
    key_and_flags: u64,
    opcode: u16,
    priority: i16,
    file: u32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    unused: [u64; 2],
}

/// `struct io_event`.
#[derive(Default)]
#[repr(C)]
struct Completion {
    slot: u64,
    request: u64,
    result: i64,
    unused: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Read = 0,
    Write = 1,
}

/// Each *slot* has a buffer, and at most one request in flight.
pub(super) struct Queue {
    context: libc::c_ulong,
    buffers: Vec<AlignedBuffer>,
    is_in_flight: Vec<bool>,
}

impl Queue {
    pub(super) fn new(slots: usize, bytes: usize) -> io::Result<Queue> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: the kernel only writes the context.
        checked(unsafe { libc::syscall(libc::SYS_io_setup, slots, &raw mut context) })?;
        let buffers = (0..slots).map(|_| AlignedBuffer::new(bytes)).collect();
        Ok(Queue { context, buffers, is_in_flight: vec![false; slots] })
    }

    pub(super) fn buffer(&mut self, slot: usize) -> &mut [u8] {
        assert!(!self.is_in_flight[slot], "the kernel has the buffer");
        self.buffers[slot].as_mut_slice()
    }

    pub(super) fn submit(
        &mut self,
        slot: usize,
        direction: Direction,
        file: &File,
        offset: u64,
    ) -> io::Result<()> {
        let buffer = self.buffer(slot);
        let mut request = Request {
            slot: slot as u64,
            opcode: direction as u16,
            file: file.as_raw_fd().cast_unsigned(),
            buffer: buffer.as_mut_ptr().expose_provenance() as u64,
            bytes: buffer.len() as u64,
            offset,
            ..Request::default()
        };
        let requests = [&raw mut request];
        // SAFETY: the kernel copies the request. The buffer is not borrowed until the request has ended, and `drop` waits
        // for that.
        checked(unsafe { libc::syscall(libc::SYS_io_submit, self.context, 1_usize, requests.as_ptr()) })?;
        self.is_in_flight[slot] = true;
        Ok(())
    }

    /// Waits for one of the requests in flight, and returns its slot.
    pub(super) fn wait(&mut self) -> io::Result<usize> {
        let (mut done, no_timeout) = (Completion::default(), std::ptr::null::<libc::timespec>());
        loop {
            // SAFETY: the kernel writes at most one completion.
            let count = unsafe {
                libc::syscall(
                    libc::SYS_io_getevents,
                    self.context,
                    1_usize,
                    1_usize,
                    &raw mut done,
                    no_timeout,
                )
            };
            match checked(count) {
                Ok(1) => break,
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        let slot = done.slot as usize;
        self.is_in_flight[slot] = false;
        match done.result {
            ..0 => Err(io::Error::from_raw_os_error(-done.result as i32)),
            bytes if bytes as usize != self.buffer(slot).len() => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(slot),
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // SAFETY: the context is ours. The call returns when all requests have ended, and the buffers are freed after it.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}

fn checked(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
