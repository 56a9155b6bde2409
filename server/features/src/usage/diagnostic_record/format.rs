//! The format of the record's file: blocks of 2 KiB in any order, each valid by itself.
//!
//! | bytes | content, little endian |
//! |---|---|
//! | 4 | CRC-32 of the rest of the block |
//! | 1, 1 | the format, and the [`Kind`] |
//! | 2 | the length of the body |
//! | 5 x 8 | the other fields of [`Header`] |
//! | the rest | the body, a protobuf message, and zeros |

use prost::Message;
use server_base::admin_api::gravenpb::RecordedLoad;

use super::figures::{Figure, Figures};
use super::loads::reduce_loads;
use super::shortened;

pub(super) const BLOCK_BYTES: usize = 2048;
pub(super) const HEADER_BYTES: usize = 48;
const MAX_BODY_BYTES: usize = BLOCK_BYTES - HEADER_BYTES;
const FORMAT: u8 = 1;
/// Thousands of years. Larger numbers are invalid, so that no sum of times overflows.
const MAX_NUMBER: i64 = 1 << 48;

/// With these, an event and a run fit into a block.
pub(super) const MAX_SOURCE_BYTES: usize = 100;
pub(super) const MAX_TEXT_BYTES: usize = 300;
pub(super) const MAX_DETAIL_BYTES: usize = 400;
const MAX_SETTINGS_BYTES: usize = MAX_BODY_BYTES - MAX_DETAIL_BYTES - 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A [`Run`], rewritten when it serves clients and when it ends.
    Run,
    /// A `RecordedEvent`, rewritten while it repeats.
    Event,
    /// A [`Frame`] of 5 s, or of a whole idle period.
    Step,
    /// The frames of a minute, merged.
    Minute,
}

impl Kind {
    pub(super) const ALL: [Kind; 4] = [Kind::Run, Kind::Event, Kind::Step, Kind::Minute];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) kind: Kind,
    /// Each start has a higher number.
    pub(super) run: i64,
    /// Since the start of the run, on a clock that does not jump.
    pub(super) start_ms: i64,
    pub(super) end_ms: i64,
    /// The time of the start of the run, by the wall clock when this was written.
    pub(super) offset_ms: i64,
    /// Equal for events from one source, and for runs that are alike. For a step, 1 if the member then became idle.
    pub(super) group: i64,
}

pub(super) fn encode_block(header: &Header, body: &[u8]) -> Vec<u8> {
    let body = &body[..body.len().min(MAX_BODY_BYTES)];
    let mut block = vec![0, 0, 0, 0, FORMAT, header.kind as u8];
    block.extend((body.len() as u16).to_le_bytes());
    let numbers = [header.run, header.start_ms, header.end_ms, header.offset_ms, header.group];
    block.extend(numbers.into_iter().flat_map(i64::to_le_bytes));
    block.extend_from_slice(body);
    block.resize(BLOCK_BYTES, 0);
    set_checksum(&mut block);
    block
}

pub(super) fn set_checksum(block: &mut [u8]) {
    let checksum = crc32fast::hash(&block[4..]);
    block[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// `None` for a block that is unused, torn, corrupt or of another format.
pub(super) fn decode_block(block: &[u8; BLOCK_BYTES]) -> Option<(Header, &[u8])> {
    if block[4] != FORMAT || block[..4] != crc32fast::hash(&block[4..]).to_le_bytes() {
        return None;
    }
    let kind = *Kind::ALL.get(usize::from(block[5]))?;
    let body = block[HEADER_BYTES..].get(..usize::from(u16::from_le_bytes([block[6], block[7]])))?;
    let (words, _) = block[8..HEADER_BYTES].as_chunks::<8>();
    let numbers: [i64; 5] = std::array::from_fn(|at| i64::from_le_bytes(words[at]));
    let [run, start_ms, end_ms, offset_ms, group] = numbers;
    let is_valid = numbers.iter().all(|number| (-MAX_NUMBER..MAX_NUMBER).contains(number))
        && (0..=end_ms).contains(&start_ms);
    is_valid.then_some((Header { kind, run, start_ms, end_ms, offset_ms, group }, body))
}

/// One start of the member, until its end.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Run {
    #[prost(string, tag = "1")]
    pub(super) version: String,
    /// The flags that differ from their defaults.
    #[prost(message, repeated, tag = "2")]
    pub(super) settings: Vec<Setting>,
    /// False if they are unknown, or too many for a block.
    #[prost(bool, tag = "3")]
    pub(super) has_settings: bool,
    #[prost(bool, tag = "4")]
    pub(super) has_served: bool,
    #[prost(bool, tag = "5")]
    pub(super) has_ended: bool,
    #[prost(string, optional, tag = "6")]
    pub(super) error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Setting {
    #[prost(string, tag = "1")]
    pub(super) flag: String,
    /// It may be shortened.
    #[prost(string, tag = "2")]
    pub(super) value: String,
    /// Of the whole value.
    #[prost(fixed32, tag = "3")]
    pub(super) checksum: u32,
}

impl Run {
    pub(super) fn new(settings: Option<&[(&str, String)]>) -> Run {
        let plain = Run { version: env!("CARGO_PKG_VERSION").to_owned(), ..Run::default() };
        let with_values_of = |max_bytes| {
            let settings = settings?.iter().map(|(flag, value)| Setting {
                flag: (*flag).to_owned(),
                value: shortened(value, max_bytes),
                checksum: crc32fast::hash(value.as_bytes()),
            });
            let run = Run { settings: settings.collect(), has_settings: true, ..plain.clone() };
            (run.encoded_len() <= MAX_SETTINGS_BYTES).then_some(run)
        };
        [200, 100, 50, 25, 10, 3].into_iter().find_map(with_values_of).unwrap_or(plain)
    }
}

/// What happened in an interval.
#[derive(Clone, Debug, Default)]
pub(super) struct Frame {
    /// The time under which its counts are reported, since the start of the run.
    pub(super) at_ms: i64,
    pub(super) figures: Figures,
    pub(super) loads: Vec<RecordedLoad>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredFrame {
    #[prost(int64, tag = "1")]
    at_ms: i64,
    #[prost(message, repeated, tag = "2")]
    series: Vec<StoredSeries>,
    #[prost(message, repeated, tag = "3")]
    loads: Vec<RecordedLoad>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredSeries {
    #[prost(uint32, tag = "1")]
    figure: u32,
    #[prost(string, tag = "2")]
    label: String,
    #[prost(uint64, repeated, tag = "3")]
    numbers: Vec<u64>,
}

impl Frame {
    pub(super) fn append(&mut self, next: &Frame) {
        self.at_ms = next.at_ms;
        self.figures.append(&next.figures);
        self.loads.extend_from_slice(&next.loads);
    }

    /// Merges the smallest labels and loads until the frame fits into a block.
    pub(super) fn encode(&mut self) -> Vec<u8> {
        let mut stored = StoredFrame::default();
        for (max_labels, max_loads) in [(12, 12), (12, 8), (8, 6), (4, 4), (2, 2), (1, 1)] {
            let largest = self.figures.largest(max_labels);
            self.figures.keep(&largest);
            reduce_loads(&mut self.loads, max_loads);
            let series = self.figures.0.iter().map(|((figure, label), numbers)| StoredSeries {
                figure: *figure as u32,
                label: label.clone(),
                numbers: numbers.clone(),
            });
            stored = StoredFrame { at_ms: self.at_ms, series: series.collect(), loads: self.loads.clone() };
            if stored.encoded_len() <= MAX_BODY_BYTES {
                break;
            }
        }
        stored.encode_to_vec()
    }

    /// Skips the figures of later releases.
    pub(super) fn decode(body: &[u8]) -> Option<Frame> {
        let StoredFrame { at_ms, series, loads } = StoredFrame::decode(body).ok()?;
        let mut figures = Figures::default();
        for StoredSeries { figure, label, numbers } in series {
            if let Some(figure) = Figure::ALL.get(figure as usize) {
                figures.combine((*figure, label), &numbers);
            }
        }
        (0..MAX_NUMBER).contains(&at_ms).then_some(Frame { at_ms, figures, loads })
    }
}
