//! Checks that the file after the newest segment was never started.

use super::Recovery;
use super::read_ahead::ReadAhead;
use super::reading::{ReadRequest, ReadSegment};
use super::scan::Scanned;
use crate::batch::Position;
use crate::error::Error;
use crate::io::Access;
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::header::{FIRST_FRAME_POSITION, SegmentHeader};
use crate::segment::lanes::ForeignSectors;

/// The preallocated file after the newest segment.
pub(crate) struct NextFile {
    pub(crate) id: u64,
    /// Its length, unless it contains a torn first write.
    pub(crate) unwritten_bytes: Option<u64>,
    /// It contains data other than zeros.
    pub(crate) recycled: bool,
}

impl NextFile {
    /// A file that contains a torn first write.
    pub(super) fn torn(id: u64) -> Self {
        Self { id, unwritten_bytes: None, recycled: true }
    }

    /// Only the stamps of the file matter. It is expected to be as long as the newest segment.
    pub(super) fn read_request(id: u64, newest: &SegmentHeader) -> ReadRequest {
        ReadRequest { id, file_bytes: newest.file_bytes, access: Access::Read, foreign: ForeignSectors::Skip }
    }
}

impl Recovery<'_> {
    pub(super) fn check_next_file(
        &self,
        ahead: &mut ReadAhead<'_>,
        id: u64,
        newest: &Scanned,
    ) -> Result<NextFile, Error> {
        let expected_bytes = newest.header.file_bytes;
        let request = NextFile::read_request(id, &newest.header);
        let mut file = ahead.next_file(request)?;
        if file.file_bytes > expected_bytes {
            // In an extended segment, the second frame may lie beyond the expected length.
            file =
                self.read(ReadRequest { file_bytes: MAX_EXTENDED_BYTES.max(expected_bytes), ..request })?;
        }

        let is_unwritten = file.lanes.written() == 0;
        let unwritten_bytes = is_unwritten.then_some(file.file_bytes);
        let recycled = !file.lanes.is_blank();
        if unwritten_bytes != Some(expected_bytes) {
            check_never_started(&file, id, newest)?;
        }
        Ok(NextFile { id, unwritten_bytes, recycled })
    }
}

/// Checks that a file without a header was never started. A torn first write leaves at most one frame; a later frame
/// proves that the header was durable.
fn check_never_started(file: &ReadSegment, id: u64, newest: &Scanned) -> Result<(), Error> {
    // The scan needs the header that the segment would have.
    let first_sequence = newest.end.sequence + 1;
    let header = SegmentHeader {
        id,
        file_bytes: file.file_bytes.max(newest.header.file_bytes),
        start: Position::default(),
        sequence: first_sequence,
        oldest: 0,
        previous_end: newest.end.position,
        previous_checksum: newest.end.checksum,
        hard_state: None,
        metadata: newest.header.metadata.clone(),
        is_written_alone: true,
        recycled: true,
    };
    let proof = Scanned::new(file, header).later_frame(FIRST_FRAME_POSITION, first_sequence);
    match proof {
        None => Ok(()),
        Some(evidence) => Err(Error::corrupt_header(&file.path, id, "none", evidence)),
    }
}
