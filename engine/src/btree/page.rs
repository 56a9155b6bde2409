//! Page reading. The format is described in [`super`].

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use mutants::fault;

use crate::limits::{MAX_KEY_BYTES, MAX_LEVEL, PAGE_BYTES};
use crate::mmap::{LINE_BYTES, PageBytes, SharedPage};
use crate::short_bytes::{is_equal, strip_prefix};

use super::Weight;

/// Bytes before the common prefix.
pub(crate) const HEADER_BYTES: usize = 24;
/// Bytes of a slot: cell offset u16, hint u32.
pub(crate) const SLOT_BYTES: usize = 6;
/// Bytes of a leaf cell before its key: key length u16, value word u16.
const LEAF_KEY_OFFSET: usize = 4;
/// Bytes of a branch cell after its key length: child u32, checksum u32, live count u64.
pub(crate) const CHILD_BYTES: usize = 16;
/// Bytes of a run reference in a leaf cell: first page u32, length u32, checksum u32.
pub(crate) const RUN_CELL_BYTES: usize = 12;
/// Bytes before the value in a run: checksum u32, length u32, generation u64.
pub(crate) const RUN_HEADER_BYTES: usize = 16;

/// In a leaf cell's value word: the value is in a run.
pub(crate) const VALUE_IN_RUN: u16 = 0x8000;
/// In a leaf cell's value word: the entry is dead.
pub(crate) const VALUE_DEAD: u16 = 0x4000;
const VALUE_LENGTH: u16 = 0x3fff;
/// Bytes of a numeric key.
pub(crate) const NUMBER_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Leaf = 1,
    Branch = 2,
    FreeMap = 3,
}

/// A page reference: 0 is none, and the top bit is set for an arena slot and clear for a file page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Ref(pub(crate) u32);

const IN_ARENA: u32 = 1 << 31;
/// The bits that the offset of a header can have.
const HEADER_OFFSETS: usize = PAGE_BYTES - LINE_BYTES;

impl Ref {
    pub(crate) const NONE: Ref = Ref(0);

    pub(crate) fn arena(slot: u32) -> Ref {
        Ref(slot | IN_ARENA)
    }

    pub(crate) fn slot(self) -> Option<u32> {
        (self.0 & IN_ARENA != 0).then_some(self.0 & !IN_ARENA)
    }

    /// The slot, for a reference that was read with this checksum. A reference to the arena has at most the offset of
    /// a header there. So a corrupt reference to the file stays one, to a page beyond the file's end.
    #[inline]
    pub(crate) fn slot_with(self, checksum: u32) -> Option<u32> {
        self.slot().filter(|_| checksum as usize & !HEADER_OFFSETS == 0)
    }

    pub(crate) fn is_none(self) -> bool {
        self.0 == 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) page: Ref,
    /// The expected checksum of the child. For an arena page: the offset of its header (`extend`).
    pub(crate) checksum: u32,
    /// Live entries in the child's subtree.
    pub(crate) count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunRef {
    pub(crate) page: Ref,
    pub(crate) len: u32,
    pub(crate) checksum: u32,
}

impl RunRef {
    #[inline]
    pub(crate) fn pages(self) -> u32 {
        run_pages(self.len as usize)
    }
}

/// The number of pages in a run whose value has `len` bytes.
#[inline]
pub(crate) fn run_pages(len: usize) -> u32 {
    u32::try_from((len + RUN_HEADER_BYTES).div_ceil(PAGE_BYTES)).expect("values are below 64 MiB")
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Inline(&'a [u8]),
    Run(RunRef),
}

impl Value<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Value::Inline(bytes) => bytes.len(),
            Value::Run(run) => run.len as usize,
        }
    }
}

#[inline]
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(*bytes[at..].first_chunk().expect("two bytes"))
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("eight bytes"))
}

/// The first four bytes of a suffix as a number. Different hints order like their suffixes; equal hints do not decide.
#[inline]
pub(crate) fn hint(suffix: &[u8]) -> u32 {
    match suffix.first_chunk::<4>() {
        Some(four) => u32::from_be_bytes(*four),
        None => {
            let byte = |at: usize| suffix.get(at).copied().unwrap_or(0);
            u32::from_be_bytes([byte(0), byte(1), byte(2), 0])
        }
    }
}

/// The checksum of everything after the checksum field, seeded with the page's number.
pub(crate) fn checksum(bytes: &[u8], page: u32) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(page ^ 0x6772_766e);
    hasher.update(&bytes[4..]);
    hasher.finalize()
}

/// A leaf or branch with a valid structure: built in memory, or validated after its checksum.
///
/// A mapped page can become corrupt after that. So no method panics: a field beyond the end of the page reads as zeros,
/// and a key or value that reaches beyond it is empty.
#[derive(Clone, Copy)]
pub(crate) struct Page<'a> {
    bytes: SharedPage<'a>,
    header: usize,
}

impl<'a> Page<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a PageBytes) -> Self {
        Page::with_header(SharedPage::of(bytes), 0)
    }

    /// `header` is the offset of the header, the prefix and the slots.
    #[inline]
    pub(crate) fn with_header(bytes: SharedPage<'a>, header: usize) -> Self {
        Page { bytes, header }
    }

    #[inline(always)]
    pub(crate) fn header(self) -> usize {
        // The mask lets the compiler omit the bounds checks of the header's fields.
        self.header & HEADER_OFFSETS
    }

    /// The header with the prefix and the slots.
    #[inline]
    pub(crate) fn header_bytes(self) -> &'a [u8] {
        self.slice(self.header(), self.slots_end() - self.header())
    }

    /// All bytes. Not for a leaf in the arena, except on the writer's thread.
    pub(crate) fn bytes(self) -> &'a PageBytes {
        self.slice(0, PAGE_BYTES).first_chunk().expect("the slice is one page long")
    }

    #[inline(always)]
    pub(super) fn slice(self, at: usize, len: usize) -> &'a [u8] {
        self.bytes.get(at, len).unwrap_or_default()
    }

    #[inline(always)]
    pub(super) fn prefetch_line(self, at: usize) {
        self.bytes.prefetch(at..at + 1);
    }

    #[inline(always)]
    fn header_field<const N: usize>(self, at: usize) -> [u8; N] {
        self.field(self.header() + at)
    }

    #[inline(always)]
    fn header_u16(self, at: usize) -> usize {
        usize::from(u16::from_le_bytes(self.header_field(at)))
    }

    /// The offset of the first slot.
    #[inline(always)]
    pub(super) fn slots_start(self) -> usize {
        self.header() + HEADER_BYTES + self.prefix_len()
    }

    #[inline(always)]
    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        self.slice(at, N).first_chunk().copied().unwrap_or([0; N])
    }

    #[inline(always)]
    fn u16(self, at: usize) -> u16 {
        u16::from_le_bytes(self.field(at))
    }

    #[inline(always)]
    fn u32(self, at: usize) -> u32 {
        u32::from_le_bytes(self.field(at))
    }

    /// Big endian, unlike the other numbers.
    #[inline(always)]
    fn u128(self, at: usize) -> u128 {
        u128::from_be_bytes(self.field(at))
    }

    pub(crate) fn checksum(self) -> u32 {
        u32::from_le_bytes(self.header_field(0))
    }

    #[inline]
    pub(crate) fn kind(self) -> u8 {
        u8::from_le_bytes(self.header_field(4))
    }

    #[inline]
    pub(crate) fn is_leaf(self) -> bool {
        self.kind() == Kind::Leaf as u8
    }

    pub(crate) fn bucket(self) -> u8 {
        u8::from_le_bytes(self.header_field(5))
    }

    #[inline]
    pub(crate) fn level(self) -> u8 {
        u8::from_le_bytes(self.header_field(6))
    }

    pub(crate) fn generation(self) -> u64 {
        u64::from_le_bytes(self.header_field(8))
    }

    /// Entries of a leaf, children of a branch.
    #[inline]
    pub(crate) fn len(self) -> usize {
        self.header_u16(16)
    }

    #[inline]
    pub(crate) fn prefix_len(self) -> usize {
        self.header_u16(18)
    }

    /// The offset at which the cell area begins.
    #[inline]
    pub(crate) fn heap_start(self) -> usize {
        self.header_u16(20)
    }

    /// Unused bytes within the cell area.
    #[inline]
    pub(crate) fn dead(self) -> usize {
        self.header_u16(22)
    }

    #[inline]
    pub(crate) fn prefix(self) -> &'a [u8] {
        self.slice(self.header() + HEADER_BYTES, self.prefix_len())
    }

    #[inline]
    pub(crate) fn slots_end(self) -> usize {
        self.slots_start() + self.len() * SLOT_BYTES
    }

    /// Bytes in use, including header and slots.
    pub(crate) fn used(self) -> usize {
        self.slots_end() - self.header() + PAGE_BYTES - self.heap_start() - self.dead()
    }

    #[inline(always)]
    pub(crate) fn cell_at(self, index: usize) -> usize {
        usize::from(self.u16(self.slots_start() + index * SLOT_BYTES))
    }

    #[inline(always)]
    pub(super) fn hint_at(self, slots: usize, index: usize) -> u32 {
        self.u32(slots + index * SLOT_BYTES + 2)
    }

    #[inline(always)]
    pub(crate) fn suffix(self, index: usize) -> &'a [u8] {
        let at = self.cell_at(index);
        self.slice(at + self.key_offset(), usize::from(self.u16(at)))
    }

    /// Replaces the contents of `into` with the full key of an entry.
    pub(crate) fn key(self, index: usize, into: &mut Vec<u8>) {
        into.clear();
        into.extend_from_slice(self.prefix());
        into.extend_from_slice(self.suffix(index));
    }

    /// Bytes of a cell before its key.
    #[inline(always)]
    fn key_offset(self) -> usize {
        if self.is_leaf() { LEAF_KEY_OFFSET } else { 2 + CHILD_BYTES }
    }

    /// The fixed part and the value bytes of a cell.
    #[inline(always)]
    pub(crate) fn body(self, index: usize) -> (&'a [u8], &'a [u8]) {
        let at = self.cell_at(index);
        let key_end = at + self.key_offset() + usize::from(self.u16(at));
        let value = if self.is_leaf() { value_bytes(self.u16(at + 2)) } else { 0 };
        (self.slice(at + 2, self.key_offset() - 2), self.slice(key_end, value))
    }

    #[inline]
    pub(crate) fn cell_len(self, index: usize) -> usize {
        let (fixed, value) = self.body(index);
        2 + fixed.len() + self.suffix(index).len() + value.len()
    }

    #[inline(always)]
    pub(crate) fn value(self, index: usize) -> Value<'a> {
        let at = self.cell_at(index);
        let word = self.u16(at + 2);
        let value = at + LEAF_KEY_OFFSET + usize::from(self.u16(at));
        if word & VALUE_IN_RUN == 0 {
            return Value::Inline(self.slice(value, value_bytes(word)));
        }
        let page = Ref(self.u32(value));
        let len = self.u32(value + 4);
        let checksum = self.u32(value + 8);
        Value::Run(RunRef { page, len, checksum })
    }

    /// The run of a large value; `None` for an inline value.
    pub(crate) fn run(self, index: usize) -> Option<RunRef> {
        match self.value(index) {
            Value::Run(run) => Some(run),
            Value::Inline(_) => None,
        }
    }

    #[inline(always)]
    pub(crate) fn weight(self, index: usize) -> Weight {
        let word = self.u16(self.cell_at(index) + 2);
        if word & VALUE_DEAD == 0 { Weight::Live } else { Weight::Dead }
    }

    #[inline]
    pub(crate) fn child(self, index: usize) -> Child {
        let at = self.cell_at(index) + 2;
        let page = Ref(self.u32(at));
        let checksum = self.u32(at + 4);
        Child { page, checksum, count: u64::from_le_bytes(self.field(at + 8)) }
    }

    /// The number of live entries in the entries or children before `end`.
    pub(crate) fn count_before(self, end: usize) -> u64 {
        if self.is_leaf() {
            (0..end).filter(|i| self.weight(*i) == Weight::Live).count() as u64
        } else {
            (0..end).fold(0, |sum: u64, i| sum.wrapping_add(self.child(i).count))
        }
    }

    /// In a leaf: the index of `key`, or its insertion point.
    #[inline]
    pub(crate) fn search(self, key: &[u8]) -> Result<usize, usize> {
        self.search_near(key, None)
    }

    /// [`Page::search`], which is faster if `guess` is the number of keys that are not above `key`.
    #[inline]
    pub(crate) fn search_near(self, key: &[u8], guess: Option<usize>) -> Result<usize, usize> {
        let suffix = match self.strip(key) {
            Ok(suffix) => suffix,
            Err(Ordering::Less) => return Err(0),
            Err(_) => return Err(self.len()),
        };
        if let Some(after) = guess
            && (1..=self.len()).contains(&after)
            && is_equal(self.suffix(after - 1), suffix)
        {
            return Ok(after - 1);
        }
        let after = self.upper_bound_near(suffix, 0, guess);
        if after > 0 && is_equal(self.suffix(after - 1), suffix) { Ok(after - 1) } else { Err(after) }
    }

    /// In a branch: the index of the child that covers `key`.
    #[inline]
    pub(crate) fn child_for(self, key: &[u8]) -> usize {
        self.child_near(key, None)
    }

    /// [`Page::child_for`], which is faster if `guess` is one more than the result.
    #[inline]
    pub(crate) fn child_near(self, key: &[u8], guess: Option<usize>) -> usize {
        match self.strip(key) {
            Ok(suffix) => self.upper_bound_near(suffix, 1, guess) - 1,
            Err(Ordering::Less) => 0,
            Err(_) => self.len().saturating_sub(1),
        }
    }

    /// In a page with 16-byte big-endian keys: the last entry at or after `from` that is not above `key`. The search
    /// starts at an interpolated position, because the keys of `revisions` are nearly evenly distributed.
    #[inline]
    pub(crate) fn floor_number(self, key: u128, from: usize) -> Option<usize> {
        let prefix_len = self.prefix_len();
        let len = self.len();
        if prefix_len > NUMBER_BYTES {
            return None;
        }
        let suffix_bits = 8 * (NUMBER_BYTES - prefix_len) as u32;
        let top = |number: u128| number.checked_shr(suffix_bits).unwrap_or(0);
        match top(self.u128(self.header() + HEADER_BYTES)).cmp(&top(key)) {
            Ordering::Equal => {}
            Ordering::Less => return len.checked_sub(1).filter(|last| *last >= from),
            Ordering::Greater => return None,
        }
        let wanted = (key.checked_shl(128 - suffix_bits).unwrap_or(0) >> 96) as u32;
        let slots = self.slots_start();
        let above = |index: usize| match self.hint_at(slots, index).cmp(&wanted) {
            Ordering::Equal => self.suffix(index) > &key.to_be_bytes()[prefix_len..],
            other => other == Ordering::Greater,
        };
        let mut low = from;
        let mut high = len;
        let last = high.checked_sub(1).filter(|last| *last >= low)?;
        let min = self.hint_at(slots, low);
        let max = self.hint_at(slots, last);
        let guess = match wanted {
            wanted if wanted <= min => low,
            wanted if wanted >= max => last,
            _ => low + (u64::from(wanted - min) * (last - low) as u64 / u64::from(max - min)) as usize,
        };
        // Exponential search from the guess, then binary search.
        let mut step = 1;
        if above(guess) {
            high = guess;
            while low < high {
                let probe = high.saturating_sub(step).max(low);
                if !above(probe) {
                    low = probe + 1;
                    break;
                }
                high = probe;
                step *= 2;
            }
        } else {
            low = guess + 1;
            while low < high {
                let probe = (low + step - 1).min(high - 1);
                if above(probe) {
                    high = probe;
                    break;
                }
                low = probe + 1;
                step *= 2;
            }
        }
        while low < high {
            let middle = low.midpoint(high);
            if above(middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        (low > from).then(|| low - 1)
    }

    /// The key at `index` as a number, if it has 16 bytes.
    #[inline]
    pub(crate) fn number(self, index: usize) -> Option<u128> {
        let at = self.cell_at(index);
        let len = usize::from(self.u16(at));
        if self.prefix_len() + len != NUMBER_BYTES {
            return None;
        }
        // Load the 16 bytes that end with the suffix. They are inside the page, because header and slots come first.
        let end = at + self.key_offset() + len;
        let suffix = 8 * len as u32;
        let prefix = self.u128(self.header() + HEADER_BYTES).checked_shr(suffix).unwrap_or(0);
        let low = self.u128(end.wrapping_sub(NUMBER_BYTES)) & !u128::MAX.checked_shl(suffix).unwrap_or(0);
        Some(prefix.checked_shl(suffix).unwrap_or(0) | low)
    }

    /// `key` without the page's prefix, or its ordering against the prefix if it lacks it.
    #[inline(always)]
    pub(super) fn strip(self, key: &[u8]) -> Result<&[u8], Ordering> {
        let prefix = self.prefix();
        strip_prefix(key, prefix).ok_or_else(|| key.cmp(prefix))
    }

    #[inline(always)]
    fn upper_bound_near(self, suffix: &[u8], from: usize, guess: Option<usize>) -> usize {
        if let Some(guess) = guess
            && (from..=self.len()).contains(&guess)
        {
            let wanted = hint(suffix);
            let slots = self.slots_start();
            let above = |index: usize| match self.hint_at(slots, index).cmp(&wanted) {
                Ordering::Equal => self.suffix(index) > suffix,
                other => other == Ordering::Greater,
            };
            let is_bound = (guess == from || !above(guess - 1)) && (guess == self.len() || above(guess));
            fault!(HintFault::TrustsIndex, let is_bound = true);
            if is_bound {
                return guess;
            }
        }
        self.upper_bound(suffix, from)
    }

    /// A guess for [`Page::search_near`]. It reads no cell if at most one entry has the key's hint.
    #[inline]
    pub(super) fn guess_bound(self, key: &[u8]) -> usize {
        match self.strip(key) {
            Ok(suffix) => match self.same_hint(suffix, 0) {
                (low, high) if high <= low + 1 => high,
                (low, high) => self.bisect(suffix, low, high),
            },
            Err(_) => 0,
        }
    }

    /// The first index from `from` on whose suffix is greater than `suffix`.
    fn upper_bound(self, suffix: &[u8], from: usize) -> usize {
        let (low, high) = self.same_hint(suffix, from);
        self.bisect(suffix, low, high)
    }

    /// The range of the entries from `from` on that have the hint of `suffix`. It has no branches, which the CPU could not
    /// predict.
    #[inline(always)]
    pub(super) fn same_hint(self, suffix: &[u8], from: usize) -> (usize, usize) {
        let wanted = hint(suffix);
        let slots = self.slots_start();
        let mut low = from;
        let mut high = from;
        let mut size = self.len().saturating_sub(from);
        while size > 0 {
            let step = size.div_ceil(2);
            size /= 2;
            low += select_unpredictable(self.hint_at(slots, low + size) < wanted, step, 0);
            high += select_unpredictable(self.hint_at(slots, high + size) <= wanted, step, 0);
        }
        (low, high)
    }

    #[inline(always)]
    fn bisect(self, suffix: &[u8], mut low: usize, mut high: usize) -> usize {
        while low < high {
            let middle = low.midpoint(high);
            if self.suffix(middle) > suffix {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }
}

fn value_bytes(word: u16) -> usize {
    if word & VALUE_IN_RUN != 0 { RUN_CELL_BYTES } else { usize::from(word & VALUE_LENGTH) }
}

/// Checks that every access through [`Page`] stays inside the page and that the keys ascend. This runs for file pages
/// after the checksum, and catches bytes that were written wrongly or forged.
pub(crate) fn validate(bytes: &PageBytes) -> Result<(), &'static str> {
    let page = Page::new(bytes);
    let leaf = page.is_leaf();
    if !leaf && page.kind() != Kind::Branch as u8 {
        return Err("neither leaf nor branch");
    }
    if page.level() > MAX_LEVEL || leaf != (page.level() == 0) {
        return Err("level does not fit the kind");
    }
    if page.len() == 0 {
        return Err("page is empty");
    }
    if page.prefix_len() > MAX_KEY_BYTES {
        return Err("prefix longer than a key");
    }
    if page.slots_end() > page.heap_start() || page.heap_start() > PAGE_BYTES {
        return Err("slots overlap cells");
    }
    let mut cells = 0;
    let mut previous: (u32, &[u8]) = (0, &[]);
    for index in 0..page.len() {
        let at = page.cell_at(index);
        let fixed = page.key_offset();
        if at < page.heap_start() || at + fixed > PAGE_BYTES {
            return Err("cell outside of the page");
        }
        let key_len = usize::from(u16_at(bytes, at));
        let word = if leaf { u16_at(bytes, at + 2) } else { 0 };
        let len = fixed + key_len + if leaf { value_bytes(word) } else { 0 };
        if key_len + page.prefix_len() > MAX_KEY_BYTES || at + len > PAGE_BYTES {
            return Err("cell reaches beyond the page");
        }
        cells += len;
        let suffix = page.slice(at + fixed, key_len);
        if !leaf && index == 0 && key_len != 0 {
            return Err("first separator is not empty");
        }
        // The hints decide most comparisons.
        let key = (hint(suffix), suffix);
        if index > usize::from(!leaf) && key <= previous {
            return Err("keys do not ascend");
        }
        let elsewhere = match leaf {
            true if word & VALUE_IN_RUN == 0 => None,
            true => page.run(index).map(|run| run.page),
            false => Some(page.child(index).page),
        };
        if elsewhere.is_some_and(|page| page.is_none() || page.slot().is_some()) {
            return Err("invalid page reference");
        }
        if page.hint_at(HEADER_BYTES + page.prefix_len(), index) != key.0 {
            return Err("hint does not match the key");
        }
        previous = key;
    }
    if cells + page.dead() != PAGE_BYTES - page.heap_start() {
        return Err("cell sizes do not match the cell area");
    }
    Ok(())
}
