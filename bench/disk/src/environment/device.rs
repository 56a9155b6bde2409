//! Facts about a disk, its request queue and the devices above it, from sysfs.

use bench::measure::disks::{DeviceStack, Disk};

use super::{Fact, Level};

/// `virtualized` means that a hypervisor hides the real device.
pub(super) fn disk_facts(disk: &Disk, virtualized: bool) -> Vec<Fact> {
    let file = |name: &str| disk.read(name);
    let queue = |name: &str| file(&format!("queue/{name}"));
    let number = |name: &str| queue(name)?.parse::<u64>().ok();
    let mut facts = Vec::new();
    let mut add = |name: &str, value: Option<String>, level: Level, why: &str| {
        facts.extend(value.map(|value| Fact::new(name, value, level, why)));
    };

    let vendor = file("device/vendor").filter(|vendor| !vendor.starts_with("0x"));
    let model = match (vendor, file("device/model")) {
        (Some(vendor), Some(model)) => Some(format!("{vendor} {model}")),
        (None, model) => model,
        (vendor, None) => vendor.filter(|_| !virtualized),
    };
    let model = model.unwrap_or_else(|| "unknown".to_owned());
    let why =
        "The model shows whether this is a server drive. Consumer drives slow down when their cache is full.";
    add("model", Some(model), Level::Fine, why);

    let rotational = number("rotational").map(|spins| spins == 1);
    let (text, level) = match (rotational, virtualized) {
        (Some(true), false) => ("yes", Level::Warning),
        // Virtual disks often report this regardless of the real device.
        (Some(true), true) => ("yes, as reported by the virtual disk", Level::Note),
        _ => ("no", Level::Fine),
    };
    let why = "On a rotational disk, a sync waits for a rotation: 4 to 15 ms.";
    add("rotational", rotational.map(|_| text.to_owned()), level, why);

    let scheduler = queue("scheduler").map(|all| chosen(&all).to_owned());
    let level = Level::Warning.when(matches!(scheduler.as_deref(), Some("bfq" | "cfq")));
    let why = "Some schedulers (bfq) delay small writes for fairness; none and mq-deadline do not.";
    add("scheduler", scheduler, level, why);

    let cache = queue("write_cache");
    let writes_back = cache.as_deref() == Some("write back");
    let why = if writes_back {
        "The device caches writes until a flush, so each durable write needs one."
    } else {
        "The device reports completed writes as durable, so the kernel sends no flushes."
    };
    add("write_cache", cache, Level::Note.when(writes_back), why);

    let fua = queue("fua");
    let level = Level::Note.when(fua.as_deref() == Some("0") && writes_back);
    let why = "With FUA (1) one durable write is one command; without (0) it is a write and a flush.";
    add("fua", fua, level, why);

    let depth = queue("nr_requests");
    let level = Level::Note.when(number("nr_requests").is_some_and(|depth| depth < 16));
    add("queue_depth", depth, level, "How many requests the kernel queues for the disk. A log needs few.");

    let largest = number("max_sectors_kb").map(|size| format!("{size} KiB"));
    let level = Level::Note.when(number("max_sectors_kb").is_some_and(|size| size < 64));
    let why = "A larger append is split, and is durable only when all of its parts are.";
    add("max_request", largest, level, why);

    let blocks = number("logical_block_size")
        .zip(number("physical_block_size"))
        .map(|(logical, physical)| format!("{logical} B logical, {physical} B physical"));
    let level = Level::Note.when(number("physical_block_size").is_some_and(|size| size > 4096));
    let why =
        "Writes smaller than a physical block make the device read before it writes; the log writes 4 KiB.";
    add("blocks", blocks, level, why);

    let discards = number("discard_max_bytes")
        .map(|max_bytes| if max_bytes > 0 { "supported" } else { "not supported" });
    let why =
        "Without discard, the device does not know which blocks are free, and flash slows down over time.";
    add("discard", discards.map(str::to_owned), Level::Fine, why);

    let weight = number("wbt_lat_usec").filter(|&limit| limit > 0).map(|limit| format!("{limit} us"));
    let why =
        "The kernel throttles background writes when reads take longer than this, which also helps the log.";
    add("writeback_throttle", weight, Level::Fine, why);
    facts
}

/// Extracts the active scheduler from `none [mq-deadline] kyber`.
fn chosen(all: &str) -> &str {
    let inside = all.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    inside.map_or(all, |(chosen, _)| chosen)
}

/// Describes the block device stack under a file system in one line.
pub(super) fn device_stack_fact(stack: &DeviceStack) -> Fact {
    const WHY: &str = "The measurement covers the whole device stack. Each layer adds latency to a sync.";
    if stack.disks.is_empty() {
        let value = "no block device (a network, a layer in user space, or memory)";
        return Fact::new("device", value, Level::Note, WHY);
    }
    let is_loop = stack.disks.iter().any(|disk| disk.path.join("loop").exists());
    Fact::new("device", stack.text.clone(), Level::Note.when(is_loop), WHY)
}
