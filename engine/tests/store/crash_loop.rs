//! The loop of a power cut campaign. It cuts a recorded run at every crash point and opens the possible images. Some
//! surviving images run on and are cut again. The unit tests include this file too.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use engine::{File, Map};
use harness::fake_disk::{Image, Op, Sampling, crash_points, memory_file};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// The maximum number of crashes in a row.
const DEPTH: usize = 3;

/// The number of states tried, by the number of earlier crashes.
pub(crate) type Tried = [u64; DEPTH];

/// The disk journal of a run, and the states that it stored.
pub(crate) struct Recorded<S> {
    pub(crate) start: Image,
    pub(crate) journal: Vec<Op>,
    pub(crate) states: S,
}

/// The system under test.
pub(crate) trait Subject {
    /// The stored states, by number.
    type States;

    /// How many images are tried per crash point of the first run.
    const FIRST: Sampling;
    /// One in this many survivors runs on.
    const CONTINUE_ONE_IN: u32;

    /// Opens the `at`-th image of a crash point, and returns which of the `allowed` states it holds.
    fn recover(
        loader: &mut ImageLoader,
        image: &Image,
        states: &Self::States,
        allowed: &[u64],
        at: usize,
    ) -> Result<u64, String>;

    /// Runs on from a surviving image, which holds state `number` of `states`.
    fn run_on(
        random: &mut ChaCha8Rng,
        image: Image,
        number: u64,
        states: &Self::States,
    ) -> Result<Recorded<Self::States>, String>;
}

/// Cuts a recorded run at every crash point.
pub(crate) fn crash<L: Subject>(
    random: &mut ChaCha8Rng,
    loader: &mut ImageLoader,
    run: &Recorded<L::States>,
    depth: usize,
    tried: &mut Tried,
) -> Result<(), String> {
    let sampling = [
        L::FIRST,
        Sampling { exhaustive_up_to: 3, samples: 6 },
        Sampling { exhaustive_up_to: 2, samples: 4 },
    ][depth];
    crash_points(run.start.clone(), &run.journal, |point| {
        let allowed = point.checkpoints();
        let survives = random.random_range(0..sampling.samples / 2);
        let mut at = 0;
        let mut survivor = None;
        let mut chances = random.clone();
        tried[depth] += point
            .images(&mut chances, sampling, |image| {
                let number = L::recover(loader, image, &run.states, &allowed, at)?;
                if at <= survives {
                    survivor = Some((image.clone(), number));
                }
                at += 1;
                Ok::<_, String>(())
            })
            .map_err(|e| format!("depth {}, crash point {}: {e}", depth + 1, point.number))?
            as u64;
        *random = chances;
        let continues = depth + 1 < DEPTH && random.random_range(0..L::CONTINUE_ONE_IN) == 0;
        if let Some((image, number)) = survivor.filter(|_| continues) {
            let run_on =
                L::run_on(random, image, number, &run.states).map_err(|e| format!("after the crash: {e}"))?;
            crash::<L>(random, loader, &run_on, depth + 1, tried)
                .map_err(|e| format!("after the crash: {e}"))?;
        }
        Ok(())
    })
}

/// Adds up the counts of several runs.
pub(crate) fn sum(tried: &[Tried]) -> Tried {
    std::array::from_fn(|depth| tried.iter().map(|tried| tried[depth]).sum())
}

/// Loads one image after another into the same in-memory file. It writes only the pages that differ, for speed.
pub(crate) struct ImageLoader {
    file: Arc<std::fs::File>,
    loaded: Vec<u8>,
}

impl ImageLoader {
    pub(crate) fn new() -> ImageLoader {
        ImageLoader { file: Arc::new(memory_file()), loaded: Vec::new() }
    }

    /// Returns the file with the contents `bytes`. The result of the previous call must no longer be in use.
    pub(crate) fn load(&mut self, bytes: &[u8]) -> Arc<LoadedImage> {
        if self.loaded.len() != bytes.len() {
            self.file.set_len(bytes.len() as u64).unwrap();
            self.loaded.resize(bytes.len(), 0);
        }
        for (page, (old, new)) in self.loaded.chunks_mut(4096).zip(bytes.chunks(4096)).enumerate() {
            if old != new {
                self.file.write_all_at(new, page as u64 * 4096).unwrap();
                old.copy_from_slice(new);
            }
        }
        Arc::new(LoadedImage { file: Arc::clone(&self.file), changed: Mutex::new(0) })
    }

    /// Must be called after a write to a [`LoadedImage`].
    pub(crate) fn reread(&mut self) {
        self.loaded.resize(self.file.metadata().unwrap().len() as usize, 0);
        self.file.read_exact_at(&mut self.loaded, 0).unwrap();
    }
}

/// The file of an [`ImageLoader`], which counts its changes.
pub(crate) struct LoadedImage {
    file: Arc<std::fs::File>,
    changed: Mutex<usize>,
}

impl LoadedImage {
    /// The number of writes and length changes.
    pub(crate) fn changes(&self) -> usize {
        *self.changed.lock().unwrap()
    }
}

impl File for LoadedImage {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        *self.changed.lock().unwrap() += 1;
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        *self.changed.lock().unwrap() += 1;
        self.file.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        Map::of_file(&self.file, reserve)
    }
}
