//! Measures whether snapshots would be written and read faster through `tokio-uring` than by the plain calls of a thread.
//!
//! usage: `bulk FOLDER [MIB]`. Both ways go through the page cache, in the pieces that the programs use; the ring has
//! several under way. Writing includes the sync at the end.

use std::error::Error;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;
use std::time::Instant;

/// Requests that the ring has under way.
const DEPTH: usize = 8;
const TURNS: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Work {
    Write,
    Read,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let folder = args.next().ok_or("usage: bulk FOLDER [MIB]")?;
    let bytes = args.next().map_or(Ok(1024), |mib| mib.parse::<u64>())? << 20;
    let ring = tokio_uring::Runtime::new(&tokio_uring::builder())?;
    let file = tempfile::tempfile_in(folder)?;
    for (work, piece) in
        [(Work::Write, 32 << 10), (Work::Write, 256 << 10), (Work::Read, 4 << 10), (Work::Read, 256 << 10)]
    {
        let mut seconds = [Vec::new(), Vec::new()];
        for way in [0, 1].repeat(TURNS) {
            if let Work::Write = work {
                file.set_len(0)?;
                file.sync_all()?;
            }
            let begun = Instant::now();
            match way {
                0 => plain(&file, work, bytes, piece)?,
                _ => ring.block_on(ringed(file.try_clone()?, work, bytes, piece))?,
            }
            file.sync_all()?;
            seconds[way].push(begun.elapsed().as_secs_f64());
        }
        let [plain, ringed] = seconds.map(|mut seconds| {
            seconds.sort_by(f64::total_cmp);
            bytes as f64 / 1e6 / seconds[TURNS / 2]
        });
        writeln!(
            io::stdout(),
            "{work:?}, {} KiB each: plain {plain:.0} MB/s, tokio-uring {ringed:.0} MB/s",
            piece >> 10
        )?;
    }
    Ok(())
}

fn plain(file: &File, work: Work, bytes: u64, piece: usize) -> io::Result<()> {
    let mut buffer = vec![1; piece];
    (0..bytes).step_by(piece).try_for_each(|offset| match work {
        Work::Write => file.write_all_at(&buffer, offset),
        Work::Read => file.read_exact_at(&mut buffer, offset),
    })
}

async fn ringed(file: File, work: Work, bytes: u64, piece: usize) -> io::Result<()> {
    let file = Rc::new(tokio_uring::fs::File::from_std(file));
    let lane = |number: usize| {
        let file = Rc::clone(&file);
        tokio_uring::spawn(async move {
            let mut buffer = vec![1; piece];
            for offset in ((number * piece) as u64..bytes).step_by(DEPTH * piece) {
                let done;
                (done, buffer) = match work {
                    Work::Write => file.write_all_at(buffer, offset).await,
                    Work::Read => file.read_exact_at(buffer, offset).await,
                };
                done?;
            }
            io::Result::Ok(())
        })
    };
    for lane in std::array::from_fn::<_, DEPTH, _>(lane) {
        lane.await??;
    }
    Ok(())
}
