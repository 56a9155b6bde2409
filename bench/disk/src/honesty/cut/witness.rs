//! The witness: records acks on its own disk and confirms them once they are synced.

use std::io::{self, BufReader, BufWriter, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::threads::lock;
use bench::measure::{Error, Result, Stop, note, print_line};

use super::protocol::{Line, read_line};
use super::record::RecordFile;

/// A writer sends a heartbeat every few seconds. One that is silent for this long has lost power.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Disconnects a writer that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECTIONS: usize = 16;
/// The maximum number of lines per sync.
const MAX_BATCH_LINES: usize = 512;

/// Serves until a signal arrives.
pub(crate) fn run(listen: &str, record: &Path, limit: u64) -> Result<()> {
    let stop = Stop::listen()?;
    let listener = TcpListener::bind(listen).map_err(|error| {
        Error::Usage(format!(
            "--listen {listen}: {error}: give an address of this machine, such as 0.0.0.0:7357"
        ))
    })?;
    let record_file = RecordFile::open(record, limit)?;
    let address = listener.local_addr().map_err(Error::io("listen on", Path::new(listen)))?;
    print_line(format_args!("listening on {address}, recording to {}", record.display()));
    let record_file = Arc::new(Mutex::new(record_file));
    std::thread::spawn(move || accept(&listener, &record_file));
    // Exiting during an append leaves a torn tail, which readers tolerate.
    while stop.sleep(Duration::from_secs(3600)).is_ok() {}
    Ok(())
}

fn accept(listener: &TcpListener, record_file: &Arc<Mutex<RecordFile>>) {
    let open = Arc::new(AtomicUsize::new(0));
    for stream in listener.incoming() {
        let Ok(stream) = stream else { continue };
        if open.fetch_add(1, Ordering::Relaxed) >= MAX_CONNECTIONS {
            open.fetch_sub(1, Ordering::Relaxed);
            let _ = (&stream).write_all(Line::No("too many connections".to_owned()).encode().as_bytes());
            continue;
        }
        let (record_file, open) = (Arc::clone(record_file), Arc::clone(&open));
        std::thread::spawn(move || {
            let from = stream.peer_addr();
            if let Err(error) = serve(&stream, &record_file) {
                report(from, &error);
            }
            open.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

fn report(from: io::Result<SocketAddr>, error: &io::Error) {
    let from = from.map_or_else(|_| "a writer".to_owned(), |address| address.to_string());
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => note(format_args!("{from}: timed out")),
        _ => note(format_args!("{from}: {error}")),
    }
}

fn serve(stream: &TcpStream, record_file: &Mutex<RecordFile>) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut from = BufReader::new(stream);
    let respond = |line: Line| (&*stream).write_all(line.encode().as_bytes());
    let reject = |reason: String| {
        respond(Line::No(reason.clone()))?;
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    };
    let mut next = || read_line(&mut from).map(|line| Line::decode(&line));
    let first = match next()? {
        Ok(line) => line,
        Err(what) => return reject(what),
    };
    let run = match (first, next()?) {
        (Line::Head, Ok(Line::Run(run))) => run,
        (Line::Head, Ok(Line::Fetch)) => return send_record(stream, record_file),
        (_, Ok(_)) => return reject("the first lines must be the version and the run".to_owned()),
        (_, Err(what)) => return reject(what),
    };
    let id = run.id;
    let last = {
        let mut record_file = lock(record_file);
        record_file.append(&[Line::Run(run.clone())]).map(|()| {
            let found = record_file.runs().get(id).expect("appended above");
            found.lanes.iter().map(|lane| lane.last).collect()
        })
    };
    let last: Vec<u64> = match last {
        Ok(last) => last,
        Err(reason) => return reject(reason),
    };
    if last.iter().all(|last| *last == 0) {
        note(format_args!("run {id:016x} on {} begins: {}", run.host, run.dir));
    }
    respond(Line::Ok(last))?;
    let mut acknowledged = 0;
    loop {
        let mut batch = Vec::new();
        loop {
            let line = read_line(&mut from)?;
            if line.is_empty() {
                if batch.is_empty() {
                    return Ok(());
                }
                break;
            }
            match Line::decode(&line) {
                Ok(Line::Heartbeat) => {}
                Ok(Line::Ack(ack)) if ack.run == id => batch.push(Line::Ack(ack)),
                Ok(Line::End(run)) if run == id => batch.push(Line::End(run)),
                Ok(_) => return reject("unexpected line".to_owned()),
                Err(what) => return reject(what),
            }
            if from.buffer().is_empty() || batch.len() >= MAX_BATCH_LINES {
                break;
            }
        }
        acknowledged += batch.iter().filter(|line| matches!(line, Line::Ack(_))).count() as u64;
        let recorded = lock(record_file).append(&batch);
        recorded.or_else(reject)?;
        respond(Line::Recorded(acknowledged))?;
    }
}

fn send_record(stream: &TcpStream, record_file: &Mutex<RecordFile>) -> io::Result<()> {
    let mut content = lock(record_file).content()?;
    let mut to = BufWriter::new(stream);
    let mut lines = 0;
    loop {
        let line = read_line(&mut content)?;
        if line.is_empty() {
            break;
        }
        lines += 1;
        to.write_all(&line)?;
    }
    to.write_all(Line::Recorded(lines).encode().as_bytes())?;
    to.flush()
}
