//! Memory is released in whole OS pages of any size, without affecting other slots.

use std::sync::Arc;

use super::arena::{Accounting, GROUP_SLOTS};
use super::{Arena, ArenaSlot, ArenaWriter, SlotRange, aligned_range};
use crate::limits::PAGE_BYTES;

const SYSTEM_PAGES: [usize; 4] = [4 << 10, 8 << 10, 16 << 10, 64 << 10];

fn slots(first: u32, pages: u32) -> SlotRange {
    SlotRange::new(ArenaSlot(first), pages)
}

#[test]
fn aligned_range_covers_exactly_the_whole_os_pages() {
    for system in SYSTEM_PAGES {
        for (first, end) in (0..40).flat_map(|first| (first..80).map(move |end| (first, end))) {
            let bytes = first * PAGE_BYTES..end * PAGE_BYTES;
            let aligned = aligned_range(bytes.clone(), system);
            let inside = |at: usize| bytes.start <= at && at + system <= bytes.end;
            let expected: Vec<_> = (0..80 * PAGE_BYTES).step_by(system).filter(|at| inside(*at)).collect();
            assert_eq!(
                aligned.clone().step_by(system).collect::<Vec<_>>(),
                expected,
                "{bytes:?} of {system}"
            );
            assert!(aligned.len().is_multiple_of(system) && aligned.start.is_multiple_of(system));
        }
    }
}

/// Free slots that share an OS page with a slot in use keep their contents. The others are released.
#[test]
fn release_keeps_neighboring_slots() {
    for system in SYSTEM_PAGES.into_iter().filter(|page| page.is_multiple_of(rustix::param::page_size())) {
        let mut writer =
            ArenaWriter::new(Arena { system_page: system, ..Arena::unmapped(Accounting::Written, 1 << 20) });
        writer.map_segment(128).unwrap();
        writer.take(slots(0, 128));
        writer.span_mut(slots(0, 128)).fill(7);
        // SAFETY: there is no view.
        unsafe { writer.free(slots(5, 100)) };
        (5..105).step_by(10).for_each(|slot| writer.release(slots(slot, 10)).unwrap());
        let per_page = u32::try_from(system / PAGE_BYTES).unwrap();
        let input = 5u32.next_multiple_of(per_page)..105 / per_page * per_page;
        assert!(input.len() >= 64, "{input:?}");
        for slot in 0..128 {
            let page = writer.page(ArenaSlot(slot)).bytes();
            if input.contains(&slot) {
                assert!(page.iter().all(|byte| *byte == 0), "slot {slot} of pages of {system}");
            } else {
                assert!(page.iter().all(|byte| *byte != 0), "slot {slot} of pages of {system}");
            }
            assert!((5..105).contains(&slot) || page.iter().all(|byte| *byte == 7));
        }
    }
}

/// The writable bytes of the arena, which strict accounting counts as committed.
fn committed(arena: &Arena) -> usize {
    let start = arena.address(ArenaSlot(0), 1) as usize;
    let end = start + arena.max_slots() as usize * PAGE_BYTES;
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let lines = maps.lines().filter_map(|line| {
        let (range, rest) = line.split_once(' ')?;
        let (from, to) = range.split_once('-')?;
        let address = |text| usize::from_str_radix(text, 16).ok();
        let from = address(from)?.max(start);
        let to = address(to)?.min(end);
        (rest.as_bytes()[1] == b'w').then(|| to.saturating_sub(from))
    });
    lines.sum()
}

/// Simulates `vm.overcommit_memory` = 2.
#[test]
fn strict_accounting_commits_memory_on_demand() {
    let (arena, mut writer) = Arena::reserve_as(Accounting::Writable, 8 << 30).unwrap();
    assert_eq!((arena.max_slots() as usize * PAGE_BYTES, committed(&arena)), (8 << 30, 0));
    for slots in [1024, 1024, 2048, 5000] {
        writer.grow(slots).unwrap();
        assert_eq!(committed(&arena), slots as usize * PAGE_BYTES);
    }
    writer.take(slots(0, 5000));
    writer.span_mut(slots(0, 5000)).fill(7);
    // SAFETY: there is no view.
    unsafe { writer.free(slots(100, 4900)) };
    writer.release(slots(100, 4900)).unwrap();
    for slot in 0..5000 {
        let byte = if slot < 100 { 7 } else { 0 };
        assert!(*writer.page(ArenaSlot(slot)).bytes() == [byte; PAGE_BYTES], "slot {slot}");
    }
}

#[test]
fn an_arena_grows_by_segments_and_its_pages_do_not_move() {
    for accounting in [Accounting::Written, Accounting::Writable] {
        let mut writer = ArenaWriter::new(Arena::unmapped(accounting, 100 << 20));
        let arena = Arc::clone(&writer.arena);
        let mut pages = Vec::new();
        while writer.mapped_slots() < arena.max_slots() {
            let first = writer.mapped_slots();
            assert!(!arena.is_mapped(ArenaSlot(first)));
            writer.map_segment(1).unwrap();
            let end = writer.mapped_slots();
            assert!(end <= first + first / 2 + GROUP_SLOTS, "from {first} to {end}");
            assert!(
                first == 0 || arena.find(ArenaSlot(first - 1), 2 * PAGE_BYTES).is_none(),
                "a span lies in two segments"
            );
            writer.grow(end).unwrap();
            for slot in [first, end - 1] {
                writer.take(slots(slot, 1));
                writer.page_mut(ArenaSlot(slot))[..4].copy_from_slice(&slot.to_le_bytes());
                // SAFETY: the slot is neither freed nor written again.
                pages.push((slot, unsafe { arena.part(ArenaSlot(slot), 0..4) }));
            }
        }
        assert!(pages.len() > 10 && pages.iter().all(|(slot, page)| page[..4] == slot.to_le_bytes()));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn an_arena_is_left_out_of_core_dumps() {
    let map = Accounting::Written.map(1 << 30).unwrap();
    let has_map = |line: &str| {
        let range = line.split(' ').next().and_then(|range| range.split_once('-'));
        let address = |digits| usize::from_str_radix(digits, 16).unwrap();
        range.is_some_and(|(start, end)| (address(start)..address(end)).contains(&map.as_mut_ptr().addr()))
    };
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let flags = maps.lines().skip_while(|line| !has_map(line)).find(|line| line.starts_with("VmFlags:"));
    assert!(flags.unwrap().contains(" dd"), "{flags:?}");
}
