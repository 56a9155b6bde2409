//! Names from earlier releases, kept so that programs that use them still compile.
#![expect(missing_docs, reason = "each item is documented under its new name")]

use crate::*;

#[deprecated(note = "use `Point`")]
pub type Mark = Point;
#[deprecated(note = "use `HistoryRange`")]
pub type Stretch = HistoryRange;
#[deprecated(note = "use `ChangeBuffer`")]
pub type Tap = ChangeBuffer;
#[deprecated(note = "use `MAX_BUFFER_BYTES`")]
pub const MOST_BUFFER_BYTES: usize = MAX_BUFFER_BYTES;

impl Archive {
    #[doc(hidden)]
    #[deprecated(note = "use `ranges`")]
    pub fn stretches(&self) -> Vec<HistoryRange> {
        self.ranges()
    }
}
impl Backup {
    #[doc(hidden)]
    #[deprecated(note = "use `health_reader`")]
    pub fn gauge(&self) -> impl Fn() -> Health + Send + Sync + use<> {
        self.health_reader()
    }
}
impl Location {
    #[doc(hidden)]
    #[deprecated(note = "use `directory`")]
    pub fn folder(&self) -> Option<&std::path::Path> {
        self.directory()
    }
}
