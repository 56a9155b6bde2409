//! A seeded program does to its own process what daemons do, while one of its threads writes. The store must equal a
//! model throughout, after the program has opened it again, and after the program's end.
#![expect(clippy::print_stdout, reason = "the parent reads the output of the program")]

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, mem, thread};

use graven::{Error, Options, Store};
use harness::test_support::{child_argument, incompressible, memory_dir};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::fs::Mode;

use super::system::{self, Demotion, DescriptorLimit};

const ROUNDS: usize = 24;
const CALLS_PER_ROUND: usize = 8;
const KEYS: u8 = 20;
const MAX_VALUE_BYTES: usize = 300_000;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[test]
fn the_store_equals_the_model_whatever_its_process_does() {
    if let Some((seed, top)) = child_argument().as_deref().and_then(|argument| argument.split_once(' ')) {
        return Daemon::start(seed.parse().unwrap(), Path::new(top)).run();
    }
    let is_root = system::is_root_or_skip();
    for seed in harness::test_size::seeds(0..8) {
        let on_disk = || tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let top = if seed.is_multiple_of(4) { on_disk() } else { memory_dir() };
        for name in ["store", "log", "jail"] {
            fs::create_dir(top.path().join(name)).unwrap();
        }
        let owned = ["", "store", "log", "jail"].map(|name| top.path().join(name));
        if is_root {
            owned.iter().for_each(|dir| system::give_to_service(dir));
        }

        let test = "daemon::the_store_equals_the_model_whatever_its_process_does";
        let output = system::run_child(test, &format!("{seed} {}", top.path().display()));
        let store = options(seed, top.path()).read_only(true).open(top.path().join("store")).unwrap();
        assert!(output.contains(&describe(&contents(&store))), "seed {seed}: {output}");
        if is_root {
            assert_usable_by_service(top.path());
        }
    }
}

/// The end of the program may have come between the creation of an empty file and the change of its owner.
fn assert_usable_by_service(path: &Path) {
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| assert_usable_by_service(&entry.unwrap().path()));
    } else if path.metadata().unwrap().len() > 0 {
        system::assert_owned_by_service(path);
    }
}

fn options(seed: u64, top: &Path) -> Options {
    let options = Options::new().memory_bytes(4 << 20).sync_writes(seed % 2 == 1).member_options(|member| {
        member.tick = Duration::from_millis(1);
        member.wal.segment_bytes = 1 << 20;
    });
    if seed.is_multiple_of(3) { options.wal_dir(top.join("log")) } else { options }
}

fn contents(store: &Store) -> Model {
    let view = store.view().unwrap();
    view.range(..).map(Result::unwrap).map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect()
}

fn describe(model: &Model) -> String {
    let mut hasher = DefaultHasher::new();
    model.hash(&mut hasher);
    format!("{} keys with the hash {:016x}", model.len(), hasher.finish())
}

#[derive(Clone, Copy, Debug)]
enum Action {
    ChangeDirectory,
    /// To the folder with the store, or to one beside the store.
    ChangeRoot {
        keeps_store: bool,
    },
    GiveUpRoot,
    SetUmask(u32),
    LowerDescriptorLimit(u64),
    RaiseDescriptorLimit,
}

struct Daemon {
    seed: u64,
    random: ChaCha8Rng,
    process: ProcessState,
    store: Store,
    model: Model,
}

struct ProcessState {
    /// The folder with the store, as long as a path leads to it.
    top: Option<PathBuf>,
    descriptor_limit: Option<DescriptorLimit>,
}

impl Daemon {
    fn start(seed: u64, top: &Path) -> Daemon {
        system::begin_program();
        env::set_current_dir(top).unwrap();
        Daemon {
            seed,
            random: ChaCha8Rng::seed_from_u64(seed),
            process: ProcessState { top: Some(top.to_owned()), descriptor_limit: None },
            store: options(seed, Path::new(".")).open("store").unwrap(),
            model: Model::new(),
        }
    }

    fn run(mut self) {
        for _ in 0..ROUNDS {
            self.round();
            system::send_and_wait(system::SIGNALS[self.random.random_range(0..system::SIGNALS.len())]);
            system::check_started_threads();
            assert_eq!(describe(&contents(&self.store)), describe(&self.model));
            if self.random.random_bool(0.15) {
                self = self.reopen();
            }
        }
        println!("{}", describe(&self.model));
        if self.random.random_bool(0.5) {
            self.store.close().unwrap();
        } else {
            mem::forget(self.store);
        }
    }

    /// A new thread makes some calls. When it begins one of them, this thread changes the process.
    fn round(&mut self) {
        let action = self.choose_action();
        let demotions = [Demotion::Niceness(3), Demotion::BatchClass, Demotion::OneCore];
        let demotion = demotions.get(self.random.random_range(0..6)).copied();
        let moment = self.random.random_range(0..CALLS_PER_ROUND);
        println!("{action:?} at call {moment}, by a caller with {demotion:?}");
        let may_lack_descriptors =
            self.process.descriptor_limit.is_some() || matches!(action, Action::LowerDescriptorLimit(_));

        let Daemon { random, process, store, model, .. } = self;
        let (begun, begins) = mpsc::channel();
        let make_calls = move || {
            if let Some(demotion) = demotion {
                demotion.apply();
            }
            for number in 0..CALLS_PER_ROUND {
                if number == moment {
                    begun.send(()).unwrap();
                }
                match call(store, model, random) {
                    Err(Error::Unavailable { reason, .. }) if may_lack_descriptors => {
                        assert!(reason.contains("descriptor"), "{reason}");
                    }
                    result => result.unwrap(),
                }
            }
        };
        thread::scope(|scope| {
            let caller = scope.spawn(make_calls);
            begins.recv().unwrap();
            process.apply(action);
            // Only this waits for the end of the thread, which blocks no signal.
            caller.join().unwrap();
        });
    }

    fn choose_action(&mut self) -> Action {
        let random = &mut self.random;
        match random.random_range(0..12) {
            0 => Action::ChangeDirectory,
            1 | 2 => Action::ChangeRoot { keeps_store: random.random_bool(0.6) },
            3 => Action::GiveUpRoot,
            4 | 5 => Action::SetUmask([0, 0o022, 0o077, 0o777][random.random_range(0..4)]),
            6 | 7 => Action::LowerDescriptorLimit(random.random_range(0..12)),
            _ => Action::RaiseDescriptorLimit,
        }
    }

    /// Does nothing if the process can no longer reach the store by a path.
    fn reopen(mut self) -> Daemon {
        let Some(top) = self.process.top.clone().filter(|top| top.join("store").exists()) else {
            return self;
        };
        println!("opening again");
        self.store.close().unwrap();
        self.process.descriptor_limit = None;
        self.store = options(self.seed, &top).open(top.join("store")).unwrap();
        assert_eq!(describe(&contents(&self.store)), describe(&self.model));
        self
    }
}

impl ProcessState {
    fn apply(&mut self, action: Action) {
        let is_root = rustix::process::geteuid().is_root();
        match action {
            Action::ChangeDirectory => env::set_current_dir("/").unwrap(),
            Action::ChangeRoot { keeps_store } if is_root => {
                let Some(top) = self.top.take() else { return };
                if keeps_store {
                    system::change_root(&top);
                    self.top = Some(PathBuf::from("/"));
                } else {
                    system::change_root(&top.join("jail"));
                }
            }
            Action::GiveUpRoot if is_root => system::become_service(),
            Action::ChangeRoot { .. } | Action::GiveUpRoot => {}
            Action::SetUmask(mask) => _ = rustix::process::umask(Mode::from_raw_mode(mask)),
            Action::LowerDescriptorLimit(limit) => {
                self.descriptor_limit = None;
                self.descriptor_limit = Some(DescriptorLimit::lower_to(limit));
            }
            Action::RaiseDescriptorLimit => self.descriptor_limit = None,
        }
    }
}

/// Makes one call, and changes the model if it succeeds.
fn call(store: &Store, model: &mut Model, random: &mut ChaCha8Rng) -> Result<(), Error> {
    let key = vec![random.random_range(0..KEYS)];
    match random.random_range(0..20) {
        0 => store.compact(store.revision()?).and_then(|()| store.defragment())?,
        1 => store.sync()?,
        2 => store.member().checkpoint().unwrap(),
        3 | 4 => assert_eq!(store.get(&key).unwrap().as_ref(), model.get(&key)),
        5 | 6 => {
            store.delete(&key)?;
            model.remove(&key);
        }
        choice => {
            let max_bytes = if choice < 14 { 2000 } else { MAX_VALUE_BYTES };
            let value = incompressible(random.random_range(0..max_bytes));
            store.put(&key, &value)?;
            model.insert(key, value);
        }
    }
    Ok(())
}
