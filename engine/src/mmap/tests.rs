//! Memory is released in whole OS pages of any size, without affecting other slots.

use super::*;

const SYSTEM_PAGES: [usize; 4] = [4 << 10, 8 << 10, 16 << 10, 64 << 10];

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
        let map = MmapRaw::from(MmapOptions::new().len(1 << 20).map_anon().unwrap());
        let arena = Arc::new(Arena { map, accounting: Accounting::Written, system_page: system });
        let mut writer = ArenaWriter { arena: Arc::clone(&arena), writable: 0, births: Vec::new(), epoch: 1 };
        writer.take(0, 128);
        writer.run_mut(0, 128).fill(7);
        writer.free(5, 100);
        writer.release(5, 100).unwrap();
        let per_page = u32::try_from(system / PAGE_BYTES).unwrap();
        let input = 5u32.next_multiple_of(per_page)..105 / per_page * per_page;
        assert!(input.len() >= 64, "{input:?}");
        for slot in 0..128 {
            let page = arena.page(slot);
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
    let (start, end) = (arena.map.as_ptr() as usize, arena.map.as_ptr() as usize + arena.map.len());
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let lines = maps.lines().filter_map(|line| {
        let (range, rest) = line.split_once(' ')?;
        let (from, to) = range.split_once('-')?;
        let address = |text| usize::from_str_radix(text, 16).ok();
        let (from, to) = (address(from)?.max(start), address(to)?.min(end));
        (rest.as_bytes()[1] == b'w').then(|| to.saturating_sub(from))
    });
    lines.sum()
}

/// Simulates `vm.overcommit_memory` = 2.
#[test]
fn strict_accounting_commits_memory_on_demand() {
    let (arena, mut writer) = Arena::reserve_as(Accounting::Writable, 8 << 30).unwrap();
    assert_eq!((arena.map.len(), committed(&arena)), (8 << 30, 0));
    for slots in [1024, 1024, 2048, 5000] {
        writer.grow(slots).unwrap();
        assert_eq!(committed(&arena), slots as usize * PAGE_BYTES);
    }
    writer.take(0, 5000);
    writer.run_mut(0, 5000).fill(7);
    writer.free(100, 4900);
    writer.release(100, 4900).unwrap();
    assert!(
        arena.run(0, 100).iter().all(|byte| *byte == 7) && arena.run(100, 4900).iter().all(|byte| *byte == 0)
    );
}
