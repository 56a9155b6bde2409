//! What a report says about the measured disk. It has no serial numbers and no host names, so it can be published.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::disks::Disk;
use super::free_space::Space;
use super::mount::Mount;
use super::public_text::{printable, public_command};
use super::report::Fact;
use super::root::Root;
use super::storage::Storage;
use super::units::{bytes, percent};

const UNKNOWN: &str = "unknown";
/// The end of the year 9999.
const MAX_UNIX_SECONDS: u64 = 253_402_300_799;
/// The offset of ATA's IDENTIFY DEVICE data in the SCSI page 0x89.
const IDENTIFY_OFFSET: usize = 60;

/// The drives, the file system and the kernel of a measurement. `None` is unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    drives: Vec<Drive>,
    stack: String,
    file_system: Option<String>,
    mount_options: Option<String>,
    /// The size of the file system.
    pub capacity_bytes: Option<u64>,
    /// The space in use before the measurement.
    pub used_bytes: Option<u64>,
    kernel: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Drive {
    name: String,
    model: Option<String>,
    firmware: Option<String>,
    bytes: Option<u64>,
    write_cache: Option<String>,
}

impl Setup {
    /// Describes the storage of `dir`. This can wait for the disk.
    pub fn of(dir: &Path) -> Setup {
        let space = Space::of(dir).ok().filter(|space| space.size > 0);
        Setup {
            capacity_bytes: space.map(|it| it.size),
            // As in `df`, reserved blocks are not in use.
            used_bytes: space.map(|it| it.used),
            kernel: Root::real().read("proc/sys/kernel/osrelease"),
            ..Setup::on(&Storage::of(dir))
        }
    }

    fn on(storage: &Storage) -> Setup {
        Setup {
            drives: storage.drives().iter().map(Drive::of).collect(),
            stack: storage.text.clone(),
            file_system: storage.mount.as_ref().map(Mount::public_kind),
            mount_options: storage.mount.as_ref().map(Mount::public_options),
            ..Setup::default()
        }
    }

    /// A name for titles: the model, or `vda (ext4)`. `None` without a block device.
    pub fn drive_name(&self) -> Option<String> {
        let first = self.drives.first()?;
        Some(printable(&match (&first.model, self.drives.len()) {
            (Some(model), 1) => model.clone(),
            (Some(model), count) if self.drives.iter().all(|drive| drive.model == first.model) => {
                format!("{count} x {model}")
            }
            _ => {
                let names: Vec<_> = self.drives.iter().map(|drive| drive.name.as_str()).collect();
                format!("{} ({})", names.join(", "), self.file_system.as_deref().unwrap_or(UNKNOWN))
            }
        }))
    }

    /// The main facts, in one line.
    pub fn line(&self) -> String {
        let model = self.of_drives(|drive| drive.model.clone()).unwrap_or_else(|| "unknown model".to_owned());
        let used = self.fill_level().map(|level| format!("{level} used"));
        let kernel = self.kernel.as_ref().map(|release| format!("Linux {release}"));
        let parts: Vec<_> = [self.stack(), model].into_iter().chain(used).chain(kernel).collect();
        printable(&format!("Disk: {}", parts.join(", ")))
    }

    /// All facts.
    pub fn facts(&self) -> Vec<Fact> {
        vec![
            fact("model", self.of_drives(|drive| drive.model.clone())),
            fact("firmware", self.of_drives(|drive| drive.firmware.clone())),
            fact("size", self.of_drives(|drive| drive.bytes.map(bytes))),
            fact("write cache", self.of_drives(|drive| drive.write_cache.clone())),
            fact("fill level", self.fill_level()),
            fact("stack", Some(self.stack())),
            fact("file system", self.file_system.clone()),
            fact("mount options", self.mount_options.clone()),
            fact("kernel", self.kernel.clone()),
        ]
    }

    /// All facts and those of the running command, one a line. For the commands that have no page.
    pub fn lines(&self, program: &str) -> String {
        let now = base::text::since_epoch().as_secs();
        let run = run_facts(env!("CARGO_PKG_VERSION"), now, Some(&public_command(program)));
        let lines =
            self.facts().into_iter().chain(run).map(|fact| format!("{:<14}{}", fact.name, fact.value));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Older reports have the whole path of a loop device's file. Only its name is shown.
    fn stack(&self) -> String {
        let mut parts = self.stack.split("(the file /");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            text += "(the file ";
            text += part.rsplit('/').next().unwrap_or_default();
        }
        text
    }

    fn fill_level(&self) -> Option<String> {
        let capacity = self.capacity_bytes.filter(|capacity| *capacity > 0)?;
        Some(format!("{} of {}", percent(self.used_bytes? as f64 / capacity as f64), bytes(capacity)))
    }

    /// The common value of the drives, or the value of each.
    fn of_drives(&self, value: impl Fn(&Drive) -> Option<String>) -> Option<String> {
        let first = value(self.drives.first()?);
        if self.drives.iter().all(|drive| value(drive) == first) {
            return first;
        }
        let named = |drive: &Drive| format!("{}: {}", drive.name, value(drive).as_deref().unwrap_or(UNKNOWN));
        Some(self.drives.iter().map(named).collect::<Vec<_>>().join("; "))
    }
}

/// Graven's version, the day in UTC, and the command.
pub fn run_facts(version: &str, unix_seconds: u64, command: Option<&str>) -> [Fact; 3] {
    let day = (1..=MAX_UNIX_SECONDS).contains(&unix_seconds).then(|| {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix_seconds));
        time.to_string()[.."2000-01-01".len()].to_owned()
    });
    [fact("Graven", Some(version.to_owned())), fact("day", day), fact("command", command.map(str::to_owned))]
}

/// A saved report may come from anyone, so its text is escaped again.
fn fact(name: &str, value: Option<String>) -> Fact {
    Fact::new(name, printable(value.as_deref().unwrap_or(UNKNOWN)))
}

impl Drive {
    fn of(disk: &Disk) -> Drive {
        let first_of = |files: &[&str]| {
            files.iter().find_map(|file| device_text(&fs::read(disk.path.join("device").join(file)).ok()?))
        };
        let vendor = first_of(&["vendor"]).filter(|vendor| !vendor.starts_with("0x") && vendor != "ATA");
        let model = first_of(&["model", "name"]).filter(|_| !disk.name.starts_with("rbd"));
        let model = model.map(|model| vendor.into_iter().chain([model]).collect::<Vec<_>>().join(" "));
        Drive {
            name: disk.name.clone(),
            model: ata_text(disk, 27, 20).or(model),
            firmware: ata_text(disk, 23, 4).or_else(|| first_of(&["firmware_rev", "fwrev", "rev"])),
            bytes: disk.bytes(),
            write_cache: disk.read("queue/write_cache"),
        }
    }
}

/// A field of a SATA drive's IDENTIFY DEVICE data. The files `model` and `rev` have only 16 and 4 of the characters.
fn ata_text(disk: &Disk, first_word: usize, words: usize) -> Option<String> {
    let page = fs::read(disk.path.join("device/vpd_pg89")).ok()?;
    let field = page.get(IDENTIFY_OFFSET + 2 * first_word..)?.get(..2 * words)?;
    device_text(&field.chunks(2).flat_map(|word| [word[1], word[0]]).collect::<Vec<_>>())
}

fn device_text(padded: &[u8]) -> Option<String> {
    let text = printable(String::from_utf8_lossy(padded).trim_matches([' ', '\n', '\0']));
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::storage::tests::Tree;

    #[test]
    fn names_the_drives_without_their_serial_numbers() {
        let tree = Tree::volume_on(&["nvme0n1", "sda", "vda"]);
        tree.put("nvme0n1/device/model", b"Fast\x1b[2J \xff  \n");
        tree.put("nvme0n1/device/firmware_rev", "4B2Q\n");
        tree.put("nvme0n1/device/serial", "SECRET");
        tree.put("nvme0n1/size", "2097152");
        let mut page =
            format!("{:80}{:26}SVT02B6Q{:40}", "", "SECRET", "Samsung SSD 870 EVO 1TB").into_bytes();
        page.chunks_mut(2).for_each(<[u8]>::reverse);
        tree.put("sda/device/vpd_pg89", page);
        tree.put("sda/device/model", "Samsung SSD 870");
        let setup = Setup::on(&tree.storage("rw,addr=SECRET"));
        let values: Vec<_> = setup.facts().into_iter().map(|fact| fact.value).collect();
        let expected = [
            "nvme0n1: Fast\\u{1b}[2J \u{fffd}; sda: Samsung SSD 870 EVO 1TB; vda: unknown",
            "nvme0n1: 4B2Q; sda: SVT02B6Q; vda: unknown",
            "nvme0n1: 1 GiB; sda: unknown; vda: unknown",
            "write back",
            "unknown",
        ];
        assert_eq!(values[..5], expected);
        assert_eq!(setup.drive_name().unwrap(), "nvme0n1, sda, vda (ext4)");
        assert!(!serde_json::to_string(&setup).unwrap().contains("SECRET"));
    }

    #[test]
    fn an_impossible_day_is_unknown() {
        let days = [1_709_251_199, 0, u64::MAX].map(|time| run_facts("1", time, None)[1].value.clone());
        assert_eq!(days, ["2024-02-29", "unknown", "unknown"]);
    }
}
