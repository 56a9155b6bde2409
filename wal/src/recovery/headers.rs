//! Lists the log's files, reads their headers, and checks that no segment is missing.

use super::Recovery;
use super::scan::{Scanned, Successor};
use crate::batch::Metadata;
use crate::error::{Error, Evidence};
use crate::io::{Access, AlignedBuffer};
use crate::segment::Name;
use crate::segment::header::{NotAHeader, SegmentHeader, VERSION};
use crate::segment::lanes::{ForeignSectors, Lanes};
use crate::segment::sector::{BLOCK, LANE, Stamp};

/// The ids in a directory's file names, in ascending order.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) segments: Vec<u64>,
    spares: Vec<u64>,
    unfinished: Vec<u64>,
}

/// The segment headers and file names, which are read before any frames.
pub(crate) struct Headers {
    /// The headers of the started segments, in ascending order. There is at least one.
    pub(crate) started: Vec<SegmentHeader>,
    /// The id of the last file, if that has no header.
    pub(super) next_file: Option<u64>,
    pub(super) spares: Vec<u64>,
    pub(super) unfinished: Vec<u64>,
}

impl Headers {
    pub(crate) fn newest(&self) -> &SegmentHeader {
        self.started.last().expect("a log without segments was rejected")
    }

    /// The log's metadata, and the length of its started segments.
    pub(crate) fn metadata_and_bytes(&self) -> (Metadata, u64) {
        let bytes = self.started.iter().map(|header| header.file_bytes).sum();
        (self.newest().metadata.clone(), bytes)
    }

    pub(super) fn successor_of_newest(&self) -> Successor<'_> {
        self.next_file.map_or(Successor::Nothing, Successor::Preallocated)
    }
}

impl Recovery<'_> {
    pub(crate) fn list(&self) -> Result<Listing, Error> {
        let names = self.io.list(self.dir).map_err(|source| Error::io("list", self.dir, source))?;
        let mut listing = Listing::default();
        for name in names {
            match Name::parse(&name) {
                Name::Segment(id) => listing.segments.push(id),
                Name::Spare(id) => listing.spares.push(id),
                Name::New(id) => listing.unfinished.push(id),
                Name::Other => {}
            }
        }
        listing.segments.sort_unstable();
        listing.spares.sort_unstable();
        listing.unfinished.sort_unstable();
        Ok(listing)
    }

    pub(crate) fn read_all_headers(&self) -> Result<Headers, Error> {
        let Listing { segments: ids, spares, unfinished } = self.list()?;
        let Some(&last_id) = ids.last() else {
            return Err(Error::NotFound { dir: self.dir.to_path_buf() });
        };
        let mut started = Vec::with_capacity(ids.len());
        let mut next_file = None;
        for (at, &id) in ids.iter().enumerate() {
            let later_file = ids.get(at + 1).copied();
            match self.read_header(id, later_file)? {
                Some(header) => started.push(header),
                None => next_file = Some(id),
            }
        }
        if started.is_empty() {
            return Err(self.no_segment_before(last_id));
        }
        Ok(Headers { started, next_file, spares, unfinished })
    }

    /// Reads a segment's header. Returns `None` if the segment was never started, which is an error if there is a
    /// `later_file`.
    pub(crate) fn read_header(
        &self,
        id: u64,
        later_file: Option<u64>,
    ) -> Result<Option<SegmentHeader>, Error> {
        let (path, file) = self.open(id, Access::Read)?;
        let mut block = AlignedBuffer::new(BLOCK);
        let read = file.read_at(0, block.as_mut()).map_err(|source| Error::failed_read(&path, 0, source))?;
        let lanes = Lanes::new(BLOCK as u64);
        lanes.fill(0, id, &block.as_ref()[..read], ForeignSectors::Keep);

        let found = match SegmentHeader::decode(&lanes.get(0, LANE as u64)) {
            Ok(header) if header.id != id => {
                return Err(Error::Misplaced { path, expected: id, found: header.id });
            }
            Err(NotAHeader::Newer(found)) => {
                return Err(Error::NewerVersion { path, found, supported: VERSION });
            }
            Ok(header) => match lanes.stamp(0) {
                Stamp::Ours => return Ok(Some(header)),
                Stamp::Corrupt => "its sector's stamp is wrong",
                Stamp::Foreign => "its sector's stamp is missing",
            },
            Err(NotAHeader::Blank) if lanes.stamp(0) == Stamp::Foreign => "zeros",
            Err(NotAHeader::Blank) => "zeros under its stamp",
            Err(NotAHeader::Corrupt(found)) => found,
        };

        // The header is invalid. That is corruption if anything proves that it was written.
        if lanes.stamp(0) != Stamp::Foreign {
            return Err(Error::corrupt_header(&path, id, found, Evidence::WholeOnDisk));
        }
        if let Some(later) = later_file {
            return Err(Error::corrupt_header(&path, id, found, Evidence::LaterSegment { id: later }));
        }
        Ok(None)
    }

    /// Checks that the segments from the oldest needed to the newest exist, and that the next file follows them.
    pub(super) fn check_complete(
        &self,
        started: &[SegmentHeader],
        newest: &Scanned,
        next_file: Option<u64>,
    ) -> Result<(), Error> {
        let ids = started.iter().map(|header| header.id).chain(next_file);
        let needed = ids.filter(|&id| id >= newest.oldest);
        for (expected, id) in (newest.oldest..).zip(needed) {
            if id == expected {
                continue;
            }
            let evidence = if expected == newest.oldest {
                format!("frame {} names it as the oldest needed", newest.end.sequence)
            } else {
                format!("segment {id} is there")
            };
            let path = Name::Segment(expected).in_dir(self.dir);
            return Err(Error::MissingSegment { id: expected, path, evidence });
        }
        Ok(())
    }

    /// The error for a segment that was not started, and that does not directly follow a started one.
    pub(super) fn no_segment_before(&self, unstarted: u64) -> Error {
        if unstarted <= 1 {
            // The first segment gets its name only after its header is durable.
            return Error::corrupt_header(&Name::Segment(1).in_dir(self.dir), 1, "none", Evidence::Named);
        }
        Error::MissingSegment {
            id: unstarted - 1,
            path: Name::Segment(unstarted - 1).in_dir(self.dir),
            evidence: format!("segment {unstarted} was preallocated after it"),
        }
    }
}
