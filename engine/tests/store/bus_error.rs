//! An unreadable mapped page kills the process with a message that names the page.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use engine::{File, Options, OsFile, Store, SystemBucket};

/// Set for the child process: whether it truncates the file, and the file.
const CHILD: &str = "GRAVEN_BUS_ERROR_CHILD";
const SIGBUS: i32 = 7;

fn store(path: &Path) -> Store {
    let file: Arc<dyn File> = Arc::new(OsFile::open(path).unwrap());
    Store::open(file, Options::default()).unwrap()
}

fn read_all(store: &Store) -> usize {
    store.reader().view().system_range(SystemBucket::Members).unwrap().len()
}

#[test]
fn child() {
    let Ok(what) = std::env::var(CHILD) else { return };
    let (cut, path) = what.split_once(' ').unwrap();
    let mut file = OsFile::open(Path::new(path)).unwrap();
    if cut == "cut-without-handler" {
        file = file.without_signal_handler();
    }
    let file = file.with_cache_checks_beyond_memory().with_io_uring();
    let store = Store::open(Arc::new(file), Options::default()).unwrap();
    if cut != "whole" {
        // Keep the meta pages and one more page.
        std::fs::File::options().write(true).open(path).unwrap().set_len(3 * 4096).unwrap();
    }
    if cut == "cut-before-batch" {
        store.set_process_memory(4096);
        let _ = store.reader().view().contents().get_many(&[b"a", b"b"], 0);
        return;
    }
    assert_eq!(read_all(&store), 500);
}

fn run(path: &Path, cut: &str) -> Output {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "bus_error::child", "--nocapture"])
        .env(CHILD, format!("{cut} {}", path.display()));
    command.output().unwrap()
}

#[test]
fn sigbus_reports_the_missing_page() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let mut store = store(&path);
    for number in 0..500u32 {
        store.system_put(SystemBucket::Members, &number.to_be_bytes(), &[7; 200]).unwrap();
    }
    let mut write = store.begin();
    write.put(b"a", &[7; 20_000], 0).unwrap();
    write.finish().unwrap();
    store.publish();
    let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(done).unwrap();
    drop(store);
    let intact = run(&path, "whole");
    assert!(intact.status.success(), "{intact:?}");
    let copy = dir.path().join("copy");
    std::fs::copy(&path, &copy).unwrap();
    let silent = run(&copy, "cut-without-handler");
    assert_eq!((silent.status.signal(), &silent.stderr[..]), (Some(SIGBUS), &b""[..]), "{silent:?}");
    std::fs::copy(&path, &copy).unwrap();
    let batch = run(&copy, "cut-before-batch");
    assert_eq!(batch.status.signal(), Some(SIGBUS), "{batch:?}");
    let cut = run(&path, "cut");
    assert_eq!(cut.status.signal(), Some(SIGBUS), "{cut:?}");
    let printed = String::from_utf8_lossy(&cut.stderr);
    let line = printed
        .lines()
        .find(|line| line.starts_with("graven: SIGBUS: page "))
        .unwrap_or_else(|| panic!("{printed}"));
    let words: Vec<&str> = line.split([' ', ')']).collect();
    let page: u64 = words[3].parse().unwrap();
    let byte: u64 = words[5].parse().unwrap();
    assert!(page >= 3 && byte == page * 4096 && line.contains(&*path.to_string_lossy()), "{line}");
}
