//! Describes the block device stack under a file system in one line.

use bench::measure::disks::DeviceStack;

use super::{Fact, Level};

pub(super) fn fact(stack: &DeviceStack) -> Fact {
    const WHY: &str = "The measurement covers the whole device stack. Each layer adds latency to a sync.";
    if stack.disks.is_empty() {
        let value = "no block device (a network, a layer in user space, or memory)";
        return Fact::new("device", value, Level::Note, WHY);
    }
    let is_loop = stack.disks.iter().any(|disk| disk.path.join("loop").exists());
    let level = if is_loop { Level::Note } else { Level::Fine };
    Fact::new("device", stack.text.clone(), level, WHY)
}
