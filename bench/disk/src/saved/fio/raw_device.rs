//! Finds a job of fio that wrote to a block device instead of a file. A member's syncs also wait for a file system.

/// In a command line, a job file or JSON. A job whose name is a device uses that device.
const KEYS: [&str; 3] = ["filename", "jobname", "-name"];
/// These follow a job's name in the normal format.
const AFTER_NAME: [&str; 2] = [": (g=", ": (groupid="];
/// What is in `/dev`, but is no disk.
const NO_DISKS: [&str; 5] = ["shm", "hugepages", "mqueue", "fd", "zero"];
/// The limit keeps the time for a long line linear.
const MAX_NAME_CHARS: usize = 200;

/// The sentence for the first device that the text names.
pub(super) fn remark(text: &str) -> Option<String> {
    let values = KEYS.iter().flat_map(|key| text.match_indices(key)).filter_map(|(at, key)| {
        let is_comment = text[..at].ends_with(['#', ';']);
        (!is_comment).then(|| value(&text[at + key.len()..]))
    });
    let names = AFTER_NAME.iter().flat_map(|words| text.match_indices(words)).map(|(at, _)| {
        let before = &text[text.floor_char_boundary(at.saturating_sub(MAX_NAME_CHARS))..at];
        before.split_whitespace().next_back().unwrap_or_default().to_owned()
    });
    // A colon separates the files of a job.
    let device =
        values.chain(names).find_map(|list| list.split(':').find(|path| is_disk(path)).map(str::to_owned))?;
    Some(format!(
        "fio used the raw device {:.40}: no file system was measured, and one can make a sync several times slower.",
        device.replace(char::is_control, "?")
    ))
}

/// The value at the start of `=/dev/sdb`, ` '/dev/sdb'` or `" : "\/dev\/sdb",`.
fn value(text: &str) -> String {
    let letters = text.chars().take(MAX_NAME_CHARS).filter(|letter| *letter != '\\');
    let letters = letters.skip_while(|letter| letter.is_whitespace() || "\"'=:".contains(*letter));
    letters.take_while(|letter| !letter.is_whitespace() && !"\"',".contains(*letter)).collect()
}

fn is_disk(path: &str) -> bool {
    match path.strip_prefix("/dev/") {
        Some(rest) => {
            rest.split('/').next().is_some_and(|name| !name.is_empty() && !NO_DISKS.contains(&name))
        }
        // Windows has `\\.\PhysicalDrive1`.
        None => path.to_ascii_lowercase().starts_with(".physicaldrive"),
    }
}
