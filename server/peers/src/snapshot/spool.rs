//! Collects the body of a snapshot in a file, for a member that cannot start a thread to wait for the sender.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::sync::Arc;

use base::threads;
use tokio::sync::mpsc;

use super::MAX_BUFFERED_CHUNKS;
use crate::body::Chunk;
use crate::handlers::Raft;

/// Returns the file, positioned at its start. Fails if the body is incomplete.
pub(super) async fn spool(raft: Arc<dyn Raft>, mut chunks: mpsc::Receiver<Chunk>) -> io::Result<File> {
    let mut file = on_io_thread(move || raft.create_spool()).await?;
    loop {
        let mut batch = Vec::new();
        let mut idle = IdleFile(Some(file));
        if chunks.recv_many(&mut batch, MAX_BUFFERED_CHUNKS).await == 0 {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let is_last = matches!(batch.last(), Some(Chunk::End));
        file = on_io_thread(move || write(idle.0.take().expect("it is taken once"), batch)).await?;
        if is_last {
            return Ok(file);
        }
    }
}

/// Closes its file on another thread if the transfer breaks off, because freeing a large file takes long.
struct IdleFile(Option<File>);

impl Drop for IdleFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            threads::jobs().run(move || drop(file));
        }
    }
}

fn write(mut file: File, batch: Vec<Chunk>) -> io::Result<File> {
    for chunk in batch {
        match chunk {
            Chunk::Data(data) => file.write_all(&data)?,
            Chunk::End => file.rewind()?,
        }
    }
    Ok(file)
}

async fn on_io_thread(call: impl FnOnce() -> io::Result<File> + Send + 'static) -> io::Result<File> {
    threads::io().call(call).await.ok_or(io::ErrorKind::Interrupted)?
}
