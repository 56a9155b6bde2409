//! Writes through the tokio-uring crate, with one task on a runtime on the calling thread.

use std::fs::File;
use std::io;
use std::time::Instant;

use tokio_uring::buf::BoundedBuf;

use super::methods::{Bounds, Visit, VisitRecorder, check_full_write};

/// An alignment that `O_DIRECT` accepts everywhere.
const BLOCK: usize = 4096;

/// The file must be opened with `O_DSYNC`, because tokio-uring has no per-write flags.
pub(super) struct TokioWriter {
    /// Declared before the runtime, so that it closes first.
    file: tokio_uring::fs::File,
    /// The runtime takes the buffer by value and returns it.
    memory: Vec<u8>,
    /// The offset of the aligned data in `memory`.
    start: usize,
    runtime: tokio_uring::Runtime,
}

impl TokioWriter {
    /// Fails if the kernel denies io_uring.
    pub(super) fn new(file: File, bytes: &[u8]) -> io::Result<TokioWriter> {
        let runtime = tokio_uring::Runtime::new(&tokio_uring::builder())?;
        let mut memory = vec![0; bytes.len() + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        memory[start..start + bytes.len()].copy_from_slice(bytes);
        Ok(TokioWriter { file: tokio_uring::fs::File::from_std(file), memory, start, runtime })
    }

    pub(super) fn visit(
        &mut self,
        offsets: impl Iterator<Item = u64>,
        length: usize,
        bounds: Bounds,
    ) -> io::Result<Visit> {
        let TokioWriter { file, memory, start, runtime } = self;
        runtime.block_on(async {
            let mut recorder = VisitRecorder::new(bounds);
            for offset in offsets.take(bounds.writes + 1) {
                let chunk = std::mem::take(memory).slice(*start..*start + length);
                let before = Instant::now();
                let (written, chunk) = file.write_at(chunk, offset).submit().await;
                let now = Instant::now();
                *memory = chunk.into_inner();
                check_full_write(written?, length)?;
                if recorder.ended(Some(before), now) {
                    break;
                }
            }
            Ok(recorder.visit())
        })
    }
}
