//! Connects [`base::files::Disk`] to the power cuts of the fake disk.
//!
//! The code under test also reads and locks files, so it runs in a real directory while its changes are recorded as a
//! journal of the fake disk. Each state that a power cut can leave of that journal becomes a real directory again. A name
//! in the journal is a relative path, and a directory's name ends with `/`.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests run this")]

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use base::files::{Disk, OsDisk};
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;

use crate::fake_disk::{DATABASE, Image, Note, Op, crash_points};

const SEED: u64 = 1;
const MAX_STATES_PER_CUT: usize = 1024;

/// Contents by relative path.
pub type Tree = BTreeMap<String, String>;

/// A tree of these names and contents.
pub fn tree(files: &[(&str, &str)]) -> Tree {
    files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

/// The files below `dir`.
pub fn read(dir: &Path) -> Tree {
    let mut found = Tree::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (name, path) = (entry.file_name().into_string().unwrap(), entry.path());
        if path.is_dir() {
            found.extend(read(&path).into_iter().map(|(below, text)| (format!("{name}/{below}"), text)));
        } else {
            found.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    found
}

/// Runs `work` on the files `before`. For each of its operations, kills it there and runs it again. Calls `verify` on
/// each state that a power cut can leave of these runs, and tells it whether `work` had returned.
pub fn at_every_operation(
    before: &Tree,
    work: impl Fn(Arc<dyn Disk>, &Path) -> anyhow::Result<()>,
    verify: impl Fn(Arc<dyn Disk>, &Path, bool),
) {
    let mut before = before.clone();
    before.extend(
        before.clone().keys().flat_map(|name| parents(name)).map(|dir| (dir.to_owned(), String::new())),
    );
    let (mut rng, mut states) = (ChaCha8Rng::seed_from_u64(SEED), BTreeSet::new());
    for kill_at in 0.. {
        let (disk, start) = Recorder::with(&before);
        disk.state().operations_left = Some(kill_at);
        let mut result = work(disk.clone(), disk.root.path());
        let was_killed = disk.state().was_killed;
        if was_killed {
            disk.state().operations_left = None;
            result = work(disk.clone(), disk.root.path());
        }
        result.unwrap();
        disk.state().journal.push(Op::Note(Note::Durable(1)));
        let Ok(()) = crash_points(start, &disk.state().journal, |point| {
            let images = point.images_with_reordered_names(&mut rng, MAX_STATES_PER_CUT);
            states.extend(images.iter().map(|image| (reachable(image), !point.notes.is_empty())));
            Ok::<(), Infallible>(())
        });
        if !was_killed {
            break;
        }
    }
    assert!(states.len() > 2, "the work did not use the disk");
    for (state, is_complete) in states {
        println!("seed {SEED}, complete: {is_complete}, {:?}", state.keys());
        let (disk, _) = Recorder::with(&state);
        verify(disk.clone(), disk.root.path(), is_complete);
    }
}

/// The directories above a name.
fn parents(name: &str) -> impl Iterator<Item = &str> {
    name.trim_end_matches('/').match_indices('/').map(|(at, _)| &name[..=at])
}

/// A lost directory takes its entries with it.
fn reachable(image: &Image) -> Tree {
    let names = image.names.iter().filter(|(name, _)| parents(name).all(|dir| image.names.contains_key(dir)));
    names
        .map(|(name, file)| (name.clone(), String::from_utf8_lossy(&image.files[*file]).into_owned()))
        .collect()
}

#[derive(Debug)]
struct Recorder {
    root: tempfile::TempDir,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    journal: Vec<Op>,
    /// The journal's file numbers by inode.
    numbers: BTreeMap<u64, usize>,
    last_number: usize,
    /// Directory changes, each with the directory whose sync makes it durable.
    unsynced: Vec<(PathBuf, Op)>,
    operations_left: Option<u64>,
    was_killed: bool,
}

impl State {
    fn add(&mut self, path: &Path) -> usize {
        self.last_number += 1;
        self.numbers.insert(fs::metadata(path).unwrap().ino(), self.last_number);
        self.last_number
    }

    fn number(&self, metadata: io::Result<fs::Metadata>) -> io::Result<usize> {
        Ok(self.numbers[&metadata?.ino()])
    }

    fn change_name(&mut self, path: &Path, op: Op) {
        self.journal.push(op.clone());
        self.unsynced.push((path.parent().unwrap().to_owned(), op));
    }
}

impl Recorder {
    /// A directory with these durable entries, and its image.
    fn with(entries: &Tree) -> (Arc<Recorder>, Image) {
        // In memory if possible, because a test makes thousands of these small directories.
        let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut state = State::default();
        let mut image = Image::default();
        for (name, text) in entries {
            let path = root.path().join(name);
            if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, text) }.unwrap();
            let file = state.add(&path);
            image.apply(&Op::Create { name: name.clone(), file });
            image.write(file, 0, text.as_bytes());
        }
        (Arc::new(Recorder { root, state: Mutex::new(state) }), image)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Counts an operation. It fails if the process was killed.
    fn begin(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        if state.operations_left == Some(0) {
            state.was_killed = true;
            return Err(io::Error::other("killed"));
        }
        state.operations_left = state.operations_left.map(|left| left - 1);
        Ok(state)
    }

    fn record(&self, file: &File, op: impl FnOnce(usize) -> Op) -> io::Result<()> {
        let mut state = self.begin()?;
        let op = op(state.number(file.metadata())?);
        state.journal.push(op);
        Ok(())
    }

    fn name(&self, path: &Path) -> String {
        path.strip_prefix(self.root.path()).unwrap().display().to_string()
    }
}

impl Disk for Recorder {
    fn open(&self, path: &Path, options: &OpenOptions) -> io::Result<File> {
        let (mut state, before) = (self.begin()?, fs::metadata(path));
        let opened = OsDisk.open(path, options)?;
        let len = opened.metadata()?.len();
        match before {
            Ok(before) if before.len() == len => {}
            Ok(_) => {
                let file = state.number(opened.metadata())?;
                state.journal.push(Op::SetLen { file, len });
            }
            Err(_) => {
                let file = state.add(path);
                state.change_name(path, Op::Create { name: self.name(path), file });
            }
        }
        Ok(opened)
    }

    fn write_at(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.record(file, |file| Op::Write { file, offset, bytes: bytes.into() })?;
        OsDisk.write_at(file, offset, bytes)
    }

    fn truncate(&self, file: &File) -> io::Result<()> {
        self.record(file, |file| Op::SetLen { file, len: 0 })?;
        OsDisk.truncate(file)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.record(file, |file| Op::Sync { file })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin()?;
        OsDisk.create_dir(path)?;
        let file = state.add(path);
        state.change_name(path, Op::Create { name: self.name(path) + "/", file });
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin()?;
        let file = state.number(fs::metadata(from))?;
        state.change_name(to, Op::Rename { from: self.name(from), to: self.name(to), file });
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin()?;
        let file = state.number(fs::metadata(path))?;
        state.change_name(path, Op::Remove { name: self.name(path), file });
        OsDisk.remove(path)
    }

    /// The fake disk has one directory. So the journal gets a crash point with all pending changes, drops them, syncs
    /// those of `dir`, and repeats the others.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let State { journal, unsynced, .. } = &mut *self.begin()?;
        journal.extend([Op::Sync { file: DATABASE }, Op::LoseDir]);
        journal.extend(unsynced.extract_if(.., |(parent, _)| parent == dir).map(|(_, op)| op));
        journal.push(Op::SyncDir);
        journal.extend(unsynced.iter().map(|(_, op)| op.clone()));
        Ok(())
    }
}
