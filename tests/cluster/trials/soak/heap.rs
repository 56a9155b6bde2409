//! Reads the heap in use of another process, as glibc's `mallinfo2` computes it within one.
//!
//! The heap in use is what the arenas have from the kernel, minus their free chunks, plus the chunks that have mappings
//! of their own. Reading it through `/proc/PID/mem` needs nothing in the server, so any release can be measured. The
//! program must be static, keep its symbols, and have the 64-bit allocator of glibc 2.32 or later.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};

// Offsets in `struct malloc_state`.
const FAST_BINS: u64 = 16;
const TOP: u64 = 96;
const BINS: u64 = 112;
const NEXT_ARENA: u64 = 2160;
const SYSTEM_BYTES: u64 = 2184;
// Offsets in `struct malloc_chunk`.
const SIZE: u64 = 8;
const FORWARD: u64 = 16;

const FAST_BIN_COUNT: u64 = 10;
const BIN_COUNT: u64 = 127;
const MAX_ARENAS: usize = 4096;
/// The value of `n_mmaps_max` in `struct malloc_par`, whose earlier fields differ between versions.
const DEFAULT_MMAP_MAX: u32 = 65_536;

/// The environment variable for a measured process. The free chunks in a thread's cache would count as in use, and
/// that cache fills slowly, with up to 240 KiB for each thread.
pub(super) fn without_thread_caches() -> (String, String) {
    ("GLIBC_TUNABLES".to_owned(), "glibc.malloc.tcache_count=0".to_owned())
}

/// Where a program keeps the allocator's state, as offsets from its first byte in memory.
pub(super) struct Allocator {
    main_arena: u64,
    parameters: u64,
}

impl Allocator {
    pub(super) fn of(program: &Path) -> anyhow::Result<Self> {
        let symbols = Command::new("nm").arg(program).output().context("cannot run nm")?.stdout;
        let symbols = String::from_utf8_lossy(&symbols);
        let address = |name: &str| {
            let line = symbols.lines().find(|line| line.rsplit(' ').next() == Some(name));
            line.and_then(|line| u64::from_str_radix(line.split(' ').next()?, 16).ok()).with_context(|| {
                format!(
                    "{} has no symbol {name}: use the program of `tests/build release`",
                    program.display()
                )
            })
        };
        let start = address("__ehdr_start")?;
        Ok(Self { main_arena: address("main_arena")? - start, parameters: address("mp_")? - start })
    }

    /// The process must be stopped. Fails if a thread was stopped while it changed a free list.
    pub(super) fn bytes_in_use(&self, pid: u32) -> anyhow::Result<u64> {
        let program = fs::read_link(format!("/proc/{pid}/exe"))?;
        let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
        let first = maps.lines().find(|line| line.ends_with(&*program.to_string_lossy()));
        let start = first.and_then(|line| line.split('-').next()).context("the program is not mapped")?;
        let start = u64::from_str_radix(start, 16)?;
        let memory = Memory(File::open(format!("/proc/{pid}/mem"))?);
        let mut bytes = memory.mapped_bytes(start + self.parameters)?;
        let mut arena = start + self.main_arena;
        for _ in 0..MAX_ARENAS {
            bytes += memory.arena_bytes(arena)?;
            arena = memory.word(arena + NEXT_ARENA)?;
            if arena == start + self.main_arena {
                return Ok(bytes);
            }
        }
        bail!("the list of arenas has no end")
    }
}

struct Memory(File);

impl Memory {
    fn word(&self, address: u64) -> anyhow::Result<u64> {
        let mut bytes = [0; 8];
        self.0.read_exact_at(&mut bytes, address)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    /// `mmapped_mem`, which follows `n_mmaps_max` and two more integers.
    fn mapped_bytes(&self, parameters: u64) -> anyhow::Result<u64> {
        for field in (parameters + 40..parameters + 80).step_by(4) {
            if self.word(field)? as u32 == DEFAULT_MMAP_MAX {
                return self.word((field + 12).next_multiple_of(8));
            }
        }
        bail!("the allocator's parameters have an unknown layout")
    }

    fn arena_bytes(&self, arena: u64) -> anyhow::Result<u64> {
        ensure!(self.word(arena)? as u32 == 0, "an arena is locked");
        let mut bytes = self.word(arena + SYSTEM_BYTES)?;
        // A list with a cycle ends here too.
        let mut subtract = |chunk: u64| {
            let size = self.word(chunk + SIZE)? & !7;
            bytes = bytes.checked_sub(size).filter(|_| size > 0).context("a free list is inconsistent")?;
            anyhow::Ok(())
        };
        subtract(self.word(arena + TOP)?)?;
        for bin in 0..FAST_BIN_COUNT {
            let mut chunk = self.word(arena + FAST_BINS + 8 * bin)?;
            while chunk != 0 {
                subtract(chunk)?;
                // glibc masks these links with their own address.
                chunk = self.word(chunk + FORWARD)? ^ ((chunk + FORWARD) >> 12);
            }
        }
        for bin in 0..BIN_COUNT {
            let head = arena + BINS + 16 * bin - FORWARD;
            let mut chunk = self.word(head + FORWARD)?;
            while chunk != head {
                subtract(chunk)?;
                chunk = self.word(chunk + FORWARD)?;
            }
        }
        Ok(bytes)
    }
}
