//! The former names of renamed public items.

use std::time::Instant;

use crate::*;

#[deprecated(note = "use `DefragmentFinished`")]
#[doc(hidden)]
pub type Defragmented = DefragmentFinished;
#[deprecated(note = "use `DefragmentStarted`")]
#[doc(hidden)]
pub type Defragmenting = DefragmentStarted;
#[deprecated(note = "use `ExtentWrite`")]
#[doc(hidden)]
pub type Extents = ExtentWrite;
#[deprecated(note = "use `ExtentWriteDone`")]
#[doc(hidden)]
pub type ExtentsDone = ExtentWriteDone;
#[deprecated(note = "use `FinishedWrite`")]
#[doc(hidden)]
pub type Finished = FinishedWrite;
#[deprecated(note = "use `MaintenanceInput`")]
#[doc(hidden)]
pub type Given = MaintenanceInput;
#[deprecated(note = "use `Maintainer`")]
#[doc(hidden)]
pub type Keeper = Maintainer;
#[deprecated(note = "use `MemoryPressure`")]
#[doc(hidden)]
pub type Load = MemoryPressure;
#[deprecated(note = "use `Pacer`")]
#[doc(hidden)]
pub type Pace = Pacer;
#[deprecated(note = "use `CheckpointBacklog`")]
#[doc(hidden)]
pub type Pressure = CheckpointBacklog;
#[deprecated(note = "use `BackgroundWriteOutcome`")]
#[doc(hidden)]
pub type Taken = BackgroundWriteOutcome;
#[deprecated(note = "use `TimedSlice`")]
#[doc(hidden)]
pub type Timed = TimedSlice;
#[deprecated(note = "use `WriterEvent`")]
#[doc(hidden)]
pub type Told = WriterEvent;
#[deprecated(note = "use `MaintenanceOutput`")]
#[doc(hidden)]
pub type Turn = MaintenanceOutput;
#[deprecated(note = "use `SliceKind`")]
#[doc(hidden)]
pub type Work = SliceKind;
#[deprecated(note = "use `BackgroundWriter`")]
#[doc(hidden)]
pub type Writer = BackgroundWriter;
#[deprecated(note = "use `BackgroundWrite`")]
#[doc(hidden)]
pub type Writing = BackgroundWrite;
#[deprecated(note = "use `BackgroundWriteDone`")]
#[doc(hidden)]
pub type Written = BackgroundWriteDone;
#[deprecated(note = "use `StoreEvent`")]
#[doc(hidden)]
pub type Observed<'a> = StoreEvent<'a>;
#[deprecated(note = "use `OpenInfo`")]
#[doc(hidden)]
pub type Opened<'a> = OpenInfo<'a>;
#[deprecated(note = "use `READ_AHEAD_BYTES`")]
#[doc(hidden)]
pub const WARM_BYTES: usize = READ_AHEAD_BYTES;

impl Store {
    #[deprecated(note = "use `checkpoint_backlog`")]
    #[doc(hidden)]
    pub fn checkpoint_due(&self) -> CheckpointBacklog {
        self.checkpoint_backlog()
    }
    #[deprecated(note = "use `compaction_read_ahead`")]
    #[doc(hidden)]
    pub fn compaction_ahead(&self) -> Option<ReadAhead> {
        self.compaction_read_ahead()
    }
    #[deprecated(note = "use `compaction_awaits_read_ahead`")]
    #[doc(hidden)]
    pub fn compaction_is_cold(&self) -> bool {
        self.compaction_awaits_read_ahead()
    }
    #[deprecated(note = "use `compaction_is_repacking`")]
    #[doc(hidden)]
    pub fn compaction_packs(&self) -> bool {
        self.compaction_is_repacking()
    }
    #[deprecated(note = "use `defragment_read_ahead`")]
    #[doc(hidden)]
    pub fn defragment_ahead(&self) -> Option<ReadAhead> {
        self.defragment_read_ahead()
    }
    #[deprecated(note = "use `defragment_awaits_read_ahead`")]
    #[doc(hidden)]
    pub fn defragment_is_cold(&self) -> bool {
        self.defragment_awaits_read_ahead()
    }
    #[deprecated(note = "use `is_checkpointed`")]
    #[doc(hidden)]
    pub fn is_stored(&self) -> bool {
        self.is_checkpointed()
    }
    #[deprecated(note = "use `open_info`")]
    #[doc(hidden)]
    pub fn opened(&self) -> OpenInfo<'_> {
        self.open_info()
    }
    #[deprecated(note = "use `repack_read_ahead`")]
    #[doc(hidden)]
    pub fn repack_ahead(&self, min_dead_percent: u8) -> Option<ReadAhead> {
        self.repack_read_ahead(min_dead_percent)
    }
    #[deprecated(note = "use `repack_awaits_read_ahead`")]
    #[doc(hidden)]
    pub fn repack_is_cold(&self) -> bool {
        self.repack_awaits_read_ahead()
    }
    #[deprecated(note = "use `require_read_ahead`")]
    #[doc(hidden)]
    pub fn stay_warm(&mut self) {
        self.require_read_ahead()
    }
    #[deprecated(note = "use `checkpoint_now`")]
    #[doc(hidden)]
    pub fn store_all(&mut self) -> Result<(), Error> {
        self.checkpoint_now()
    }
    #[deprecated(note = "use `import_record`")]
    #[doc(hidden)]
    pub fn take_record(&mut self, record: EtcdRecord<'_>) -> Result<(), Error> {
        self.import_record(record)
    }
    #[deprecated(note = "use `finish_read_ahead`")]
    #[doc(hidden)]
    pub fn warmed(&mut self, ahead: ReadAhead) {
        self.finish_read_ahead(ahead)
    }
}

impl ExtentWrite {
    #[deprecated(note = "use `with_overlapped_read_back`")]
    #[doc(hidden)]
    pub fn hurried(self) -> ExtentWrite {
        self.with_overlapped_read_back()
    }
}

impl Maintainer {
    #[deprecated(note = "use `step`")]
    #[doc(hidden)]
    pub fn turn(
        &mut self,
        store: &mut Store,
        input: MaintenanceInput,
        clock: &mut dyn FnMut() -> Instant,
    ) -> Result<MaintenanceOutput, Error> {
        self.step(store, input, clock)
    }
}

#[deprecated(note = "use `ExportedRecords`")]
#[doc(hidden)]
pub struct EtcdRecords<'v> {
    exported: ExportedRecords<'v>,
    contents: Contents<'v>,
}

#[expect(deprecated, reason = "the deprecated type's constructor")]
impl View {
    #[deprecated(note = "use `export_records`")]
    #[doc(hidden)]
    pub fn etcd_records(&self) -> Result<EtcdRecords<'_>, Error> {
        Ok(EtcdRecords { exported: self.export_records()?, contents: self.contents() })
    }
}

#[expect(deprecated, reason = "the deprecated type's method")]
impl<'v> EtcdRecords<'v> {
    #[doc(hidden)]
    pub fn try_next(&mut self) -> Result<Option<EtcdRecord<'v>>, Error> {
        match self.exported.try_next()? {
            Some(EtcdRecord { revision, tombstone, stored: [] }) => {
                Ok(Some(EtcdRecord { revision, tombstone, stored: &[] }))
            }
            Some(EtcdRecord { revision, .. }) => mvcc::to_etcd(&self.contents.record(revision)?).map(Some),
            None => Ok(None),
        }
    }
}
