//! What drives count themselves: their temperature, and the bytes written in their lifetime.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::disks::Disk;
use super::root::{entries, read_trimmed, tool_output};
use super::storage::Storage;

/// NVMe counts in thousands of 512 bytes, whatever the block size.
const NVME_DATA_UNIT_BYTES: u64 = 512_000;
/// The most directories between a drive and its sensor: `nvme0/hwmon1` or `hwmon/hwmon1`.
const SENSOR_DEPTH: usize = 2;

/// The drives below a directory.
#[derive(Clone, Debug)]
pub struct DriveSensors {
    drives: Vec<Disk>,
}

impl DriveSensors {
    /// Finds the drives.
    pub fn of(dir: &Path) -> DriveSensors {
        DriveSensors { drives: Storage::of(dir).drives() }
    }

    /// The temperature of the hottest drive. Each call sends a command to the drives.
    pub fn celsius(&self) -> Option<f64> {
        // Older kernels attach the sensor of an NVMe drive to its PCI device.
        let devices =
            self.drives.iter().flat_map(|it| ["device", "device/device"].map(|dir| it.path.join(dir)));
        devices.filter_map(|device| celsius_below(&device, SENSOR_DEPTH)).reduce(f64::max)
    }

    /// The sum of the drives' own counts, if all have one. Needs root and `smartctl` 7, and can take seconds.
    pub fn written_bytes(&self) -> Option<u64> {
        self.written_bytes_by(|flags, node| tool_output(Path::new("/"), "smartctl", flags, node))
    }

    fn written_bytes_by(&self, smartctl: impl Fn(&[&str], &Path) -> Option<String>) -> Option<u64> {
        let counts = self.drives.iter().map(|drive| {
            let log = match &drive.name {
                name if name.starts_with("nvme") => "--attributes",
                name if name.starts_with("sd") => "--log=devstat,1",
                _ => return None,
            };
            let text = smartctl(&["--json", "--info", log], &Path::new("/dev").join(&drive.name))?;
            written_bytes_in(&serde_json::from_str(&text).ok()?)
        });
        counts.reduce(|one, other| one?.checked_add(other?))?
    }
}

fn celsius_below(dir: &Path, depth: usize) -> Option<f64> {
    if let Some(text) = read_trimmed(&dir.join("temp1_input")) {
        let celsius = f64::from(text.parse::<i32>().ok()?) / 1000.0;
        // A virtual drive reports 0 K.
        return (-60.0..200.0).contains(&celsius).then_some(celsius);
    }
    let depth = depth.checked_sub(1)?;
    let leads_to_sensor = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("hwmon") || name.starts_with("nvme")
    };
    entries(dir).iter().filter(leads_to_sensor).find_map(|path| celsius_below(path, depth))
}

/// ATA's attribute 241 is not used, because each vendor has its own unit for it.
fn written_bytes_in(report: &Value) -> Option<u64> {
    if let Some(units) = report["nvme_smart_health_information_log"]["data_units_written"].as_u64() {
        // Zero means that the drive does not count.
        return units.checked_mul(NVME_DATA_UNIT_BYTES).filter(|bytes| *bytes > 0);
    }
    let pages = report["ata_device_statistics"]["pages"].as_array()?;
    let mut rows = pages.iter().filter_map(|page| page["table"].as_array()).flatten();
    let sectors = rows.find(|row| row["name"] == "Logical Sectors Written")?["value"].as_u64()?;
    sectors.checked_mul(report["logical_block_size"].as_u64()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::storage::tests::Tree;

    #[test]
    fn reads_the_temperature_of_each_kind_of_drive() {
        for place in ["hwmon2", "hwmon/hwmon2", "nvme0/hwmon2", "device/hwmon/hwmon2"] {
            let tree = Tree::volume_on(&["sda", "sdb"]);
            let sensors = DriveSensors { drives: tree.storage("rw").drives() };
            tree.put(&format!("sda/device/{place}/temp1_input"), "-273150\n");
            assert_eq!(sensors.celsius(), None);
            tree.put(&format!("sda/device/{place}/temp1_input"), "30000\n");
            tree.put(&format!("sdb/device/{place}/temp1_input"), "41850\n");
            assert_eq!(sensors.celsius(), Some(41.85));
        }
    }

    #[test]
    fn reads_the_written_bytes_only_from_counts_with_a_standard_unit() {
        let nvme = r#"{"nvme_smart_health_information_log": {"data_units_written": 3}}"#;
        let ata = r#"{"logical_block_size": 4096, "ata_device_statistics": {"pages": [{"table": [
            {"name": "Power-on Hours", "value": 9}, {"name": "Logical Sectors Written", "value": 2}]}]}}"#;
        let attribute = r#"{"ata_smart_attributes": {"table": [{"id": 241, "raw": {"value": 5}}]}}"#;
        for (names, text, bytes) in [
            (&["nvme0n1"][..], nvme, Some(1_536_000)),
            (&["nvme0n1"], &nvme.replace('3', "0"), None),
            (&["sda", "sdb"], ata, Some(16_384)),
            (&["sda", "vda"], ata, None),
            (&["sda"], attribute, None),
            (&["sda"], "UNRECOGNIZED OPTION: json", None),
        ] {
            let sensors = DriveSensors { drives: Tree::volume_on(names).storage("rw").drives() };
            assert_eq!(sensors.written_bytes_by(|_, _| Some(text.to_owned())), bytes, "{text}");
        }
    }
}
