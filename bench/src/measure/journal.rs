//! Finds the device of a journal that is outside its file system. Without it, a power cut loses synced metadata.

use std::fs;
use std::path::{Path, PathBuf};

use crate::measure::mount::Mount;
use crate::measure::root::read_trimmed;
use crate::measure::sysfs::named_device;

/// Where a file system keeps its journal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Journal {
    /// On its own device, or it has none.
    Inside,
    /// The `/sys` path of another device.
    On(PathBuf),
    /// On another device, which this process cannot identify.
    Hidden,
}

impl Journal {
    /// `device` is the `/sys` path of the file system's device.
    pub(crate) fn of(root: &Path, mount: &Mount, device: &Path) -> Journal {
        if let Some(node) = mount.value("logdev") {
            return named_device(root, &String::from_utf8_lossy(&node)).map_or(Journal::Hidden, Journal::On);
        }
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        Journal::of_ext4(root, &name)
    }

    /// No mount option shows the device. jbd2 names an inner journal `sda1-8`, and an outer one after its device.
    fn of_ext4(root: &Path, name: &str) -> Journal {
        let task = read_trimmed(&root.join(format!("sys/fs/ext4/{name}/journal_task")));
        let Some(task) = task.filter(|task| task != "<none>") else { return Journal::Inside };
        let entries = fs::read_dir(root.join("proc/fs/jbd2")).into_iter().flatten().flatten();
        let journals: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        let is_inner = |journal: &String| journal.rsplit_once('-').is_some_and(|(device, _)| device == name);
        // Without `/proc`, nothing suggests an outer journal.
        if journals.is_empty() || journals.iter().any(is_inner) {
            return Journal::Inside;
        }
        // In a container, the thread is not visible. One candidate is enough there.
        let thread = read_trimmed(&root.join(format!("proc/{task}/comm")));
        let of_thread = thread.as_deref().and_then(|thread| thread.strip_prefix("jbd2/"));
        let own = journals.iter().find(|journal| Some(journal.as_str()) == of_thread);
        let candidates = own.map_or(journals.as_slice(), std::slice::from_ref);
        let mut devices =
            candidates.iter().filter_map(|name| root.join("sys/class/block").join(name).canonicalize().ok());
        match (devices.next(), devices.next()) {
            (Some(device), None) => Journal::On(device),
            _ => Journal::Hidden,
        }
    }
}
