//! An async program imports rows in one exclusive transaction, while another task writes too. Each call that may block
//! runs on tokio's pool.
//!
//! ```sh
//! cargo run -p graven --example tokio_import -- DIRECTORY
//! ```

use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use graven::{Options, Revision, Transaction};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Chunk = Vec<(String, String)>;

fn main() -> Result<()> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "import.graven".into());
    run(Path::new(&dir), &mut std::io::stdout())
}

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<()> {
    // The limit must exceed the longest wait for a chunk. Otherwise a put on the import's last thread would fail.
    let store = Options::new().deadlock_timeout(Duration::from_secs(60)).open(dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async {
        let importer = store.clone();
        let txn = spawn_blocking(move || importer.begin_exclusive()).await??;

        // This put waits until the import has ended.
        let shop = store.clone();
        let order = spawn_blocking(move || shop.put("orders/1", "paid"));

        let (sender, chunks) = mpsc::channel(1);
        tokio::spawn(download(sender));
        let revision = import(txn, chunks).await?;
        writeln!(out, "revision {revision}: {} rows", store.view()?.count("rows/".."rows0")?)?;
        writeln!(out, "revision {}: the order", order.await??)?;
        Ok(())
    })
}

/// Stands for a source on the network.
async fn download(sender: mpsc::Sender<Chunk>) {
    for first in (0..1000).step_by(100) {
        let rows = (first..first + 100).map(|number| (format!("rows/{number:04}"), number.to_string()));
        if sender.send(rows.collect()).await.is_err() {
            return;
        }
    }
}

/// The transaction moves to the pool for each chunk, and takes no thread while it waits for the next.
async fn import(mut txn: Transaction, mut chunks: mpsc::Receiver<Chunk>) -> Result<Revision> {
    while let Some(chunk) = chunks.recv().await {
        txn = spawn_blocking(move || put_chunk(txn, chunk)).await??;
    }
    Ok(spawn_blocking(move || txn.commit()).await??)
}

fn put_chunk(mut txn: Transaction, chunk: Chunk) -> graven::Result<Transaction> {
    for (key, value) in chunk {
        txn.put(key, value)?;
    }
    Ok(txn)
}
