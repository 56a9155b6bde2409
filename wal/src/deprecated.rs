//! Former names of public items.

use std::path::Path;
use std::sync::Arc;

use crate::{Entry, Error, HardState, Io, Method, Options, Recovered, RecoveredBatch, Start, Wal};

#[doc(hidden)]
#[deprecated(note = "use `AsyncWrite`")]
pub use crate::AsyncWrite as UnderWay;
#[doc(hidden)]
#[deprecated(note = "use `EffectiveMethod`")]
pub type Chosen = crate::EffectiveMethod;
#[doc(hidden)]
#[deprecated(note = "use `Corruption`")]
pub type Damage = crate::Corruption;
#[doc(hidden)]
#[deprecated(note = "use `RecoveredBatch`")]
pub type Passage = crate::RecoveredBatch;
#[doc(hidden)]
#[deprecated(note = "use `Maintenance`")]
pub type Upkeep = crate::Maintenance;
#[doc(hidden)]
#[deprecated(note = "use `WalkResult`")]
pub type Walk = crate::WalkResult;
#[doc(hidden)]
#[deprecated(note = "use `SyncMonitor`")]
pub type Watch = crate::SyncMonitor;

impl Method {
    #[doc(hidden)]
    #[deprecated(note = "use `NAMES`")]
    pub const WORDS: [(&'static str, Method); 5] = Method::NAMES;
    #[doc(hidden)]
    #[deprecated(note = "use `name`")]
    pub fn word(self) -> &'static str {
        self.name()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `from_name`")]
    pub fn of_word(name: &str) -> Option<Method> {
        Method::from_name(name)
    }
}

impl Wal {
    #[doc(hidden)]
    #[deprecated(note = "use `trim_spares`")]
    pub fn rest(&mut self) {
        self.trim_spares()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `reset`")]
    pub fn begin_anew(
        &mut self,
        start: Start,
        entries: &[Entry],
        hard_state: HardState,
    ) -> Result<(), Error> {
        self.reset(start, entries, hard_state)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `open_streaming`")]
    pub fn open_following(
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
        after: u64,
        on_batch: &mut dyn FnMut(RecoveredBatch),
    ) -> Result<(Wal, Recovered), Error> {
        Wal::open_streaming(dir, io, options, after, on_batch)
    }
}
