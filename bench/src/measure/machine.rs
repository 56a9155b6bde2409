//! Describes the machine and disk on which a measurement runs.

use std::path::{Path, PathBuf};

use base::host::{self, CpuInfo};
use serde::{Deserialize, Serialize};

use super::disks::{DeviceStack, counts_of};
use super::mount::Mount;
use super::root::Root;

pub use super::disks::WriteCache;

/// The machine and its disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model.
    pub processor: String,
    /// The number of CPUs available to this process.
    pub cpus: usize,
    /// The total memory.
    pub memory_bytes: u64,
    /// The Linux release.
    pub kernel: String,
    /// The file system type and mount options.
    pub file_system: String,
    /// The name, cache mode and FUA support of the block device.
    pub device: String,
    /// The WAL's durable write method on this machine.
    pub method: String,
}

impl Machine {
    /// Describes this machine and the disk that holds `dir`. Unknown fields stay empty.
    pub fn of(dir: &Path, method: String) -> Machine {
        let cpu_info = host::read::<CpuInfo>("/proc/cpuinfo");
        Machine {
            processor: cpu_info.as_ref().and_then(|info| info.model_name(0)).unwrap_or_default().to_owned(),
            cpus: std::thread::available_parallelism().map_or(0, Into::into),
            memory_bytes: memory_bytes(),
            kernel: Root::real().read("proc/sys/kernel/osrelease").unwrap_or_default(),
            file_system: file_system(dir).unwrap_or_default(),
            device: Device::of(dir).map_or_else(String::new, |device| device.describe()),
            method,
        }
    }

    /// A one-line description.
    pub fn line(&self) -> String {
        format!(
            "{} CPUs ({}), {} MiB memory, Linux {}, {} on {}, durable writes by {}",
            self.cpus,
            self.processor,
            self.memory_bytes >> 20,
            self.kernel,
            self.file_system,
            self.device,
            self.method
        )
    }
}

/// The total memory in bytes, or 0 if it is unknown.
pub fn memory_bytes() -> u64 {
    host::total_memory(Path::new("/")).unwrap_or(0)
}

/// The block device that holds a directory.
#[derive(Clone, Debug)]
pub struct Device {
    /// The device's path in `/sys`.
    top: PathBuf,
    stack: DeviceStack,
}

/// The operations that a device has completed since boot, for all processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Writes on all underlying disks, including FUA writes.
    pub writes: u64,
    /// Cache flushes. A flush that goes to several underlying disks counts once.
    pub flushes: u64,
}

impl Counters {
    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Counters) -> Counters {
        Counters {
            writes: self.writes.saturating_sub(before.writes),
            flushes: self.flushes.saturating_sub(before.flushes),
        }
    }
}

impl Device {
    /// The device that holds `dir`. `None` for tmpfs, FUSE and the like.
    pub fn of(dir: &Path) -> Option<Device> {
        let stack = DeviceStack::below(dir);
        Some(Device { top: stack.top.clone()?, stack })
    }

    /// Bytes written since boot by all processes. For a partition or volume, only its own bytes are counted.
    pub fn written_bytes(&self) -> Option<u64> {
        counts_of(&self.top).map(|counts| counts.written_bytes)
    }

    /// The counters of the underlying disks, if the kernel reports them.
    pub fn counters(&self) -> Option<Counters> {
        let counts = self.stack.counts()?;
        let flushes = counts.iter().map(|counts| counts.flushes).sum::<Option<u64>>()?;
        let writes = counts.iter().map(|counts| counts.writes).sum();
        Some(Counters { writes, flushes: flushes / counts.len() as u64 })
    }

    /// The cache mode of the underlying disks.
    pub fn write_cache(&self) -> WriteCache {
        self.stack.write_cache()
    }

    fn describe(&self) -> String {
        let mut caches: Vec<_> = self
            .stack
            .disks
            .iter()
            .map(|disk| (disk.read("queue/write_cache"), disk.read("queue/fua")))
            .collect();
        caches.dedup();
        match caches.as_slice() {
            [(Some(cache), fua)] => {
                let fua = fua.as_deref().unwrap_or("unknown");
                format!("{} ({cache} cache, FUA {fua})", self.stack.text)
            }
            _ => self.stack.text.clone(),
        }
    }
}

/// The type and options of the mount that holds `dir`.
fn file_system(dir: &Path) -> Option<String> {
    let mount = Mount::of(Path::new("/"), &dir.canonicalize().ok()?)?;
    Some(format!("{} ({})", mount.public_kind(), mount.public_options()))
}

/// DMI vendor strings of hypervisors, and the name to report for each.
const VENDORS: [(&str, &str); 15] = [
    ("Amazon EC2", "Amazon EC2"),
    ("Google", "Google Compute Engine"),
    ("Microsoft Corporation", "Hyper-V or Azure"),
    ("DigitalOcean", "DigitalOcean"),
    ("Hetzner", "Hetzner Cloud"),
    ("Alibaba Cloud", "Alibaba Cloud"),
    ("OpenStack", "OpenStack"),
    ("QEMU", "QEMU/KVM"),
    ("KVM", "QEMU/KVM"),
    ("VMware", "VMware"),
    ("innotek GmbH", "VirtualBox"),
    ("Xen", "Xen"),
    ("Parallels", "Parallels"),
    ("Apple Virtualization", "Apple's Virtualization framework"),
    ("BHYVE", "bhyve"),
];

/// Vendors that also make physical machines, and the product name that marks a virtual one.
const VIRTUAL_PRODUCTS: [(&str, &str); 2] =
    [("Google", "Google Compute Engine"), ("Microsoft Corporation", "Virtual Machine")];

/// Marks Amazon's physical machines: `c7g.metal`, `c7g.metal-48xl`.
const BARE_METAL: &str = ".metal";

/// The name of the hypervisor, or `None` on a physical machine. In a virtual machine, the host determines what a sync
/// does.
pub fn virtualization(root: &Root) -> Option<String> {
    let dmi = ["sys_vendor", "product_name", "board_vendor", "bios_vendor"];
    let texts = dmi.map(|file| root.read(&format!("sys/class/dmi/id/{file}")));
    let dmi_vendor =
        VENDORS.iter().find(|(known, _)| texts.iter().flatten().any(|text| text.contains(known)));
    let xen = root.read("sys/hypervisor/type").filter(|kind| kind != "none");
    let is_virtual = match cpu_hypervisor_flag(root) {
        Some(flag) => flag,
        None => dmi_vendor.is_some_and(|(known, _)| is_virtual_product(known, texts[1].as_deref())),
    };
    match (dmi_vendor, xen) {
        (Some((_, name)), _) if is_virtual => Some((*name).to_owned()),
        (_, Some(kind)) => Some(kind),
        _ if is_virtual => Some(match texts.into_iter().flatten().next() {
            Some(vendor) => format!("a hypervisor ({vendor})"),
            None => "an unknown hypervisor".to_owned(),
        }),
        _ => by_device_tree(root),
    }
}

/// Reads the x86 `hypervisor` flag. `None` on processors that report no flags.
fn cpu_hypervisor_flag(root: &Root) -> Option<bool> {
    let info: CpuInfo = host::read(root.path("proc/cpuinfo"))?;
    Some(info.flags(0)?.contains(&"hypervisor"))
}

/// Decides by the product name alone whether the machine is virtual.
fn is_virtual_product(dmi_vendor: &str, product: Option<&str>) -> bool {
    let product = product.unwrap_or_default();
    match VIRTUAL_PRODUCTS.iter().find(|(known, _)| *known == dmi_vendor) {
        Some((_, named)) => product.contains(named),
        None => !product.contains(BARE_METAL),
    }
}

/// A machine without DMI may name its hypervisor in the device tree.
fn by_device_tree(root: &Root) -> Option<String> {
    let tree = "sys/firmware/devicetree/base";
    let host = root.read(&format!("{tree}/hypervisor/compatible")).unwrap_or_default();
    let machine = root.read(&format!("{tree}/compatible")).unwrap_or_default();
    let is_kvm = host.contains("linux,kvm") || machine.contains("linux,dummy-virt");
    match (is_kvm, host.contains("xen,xen")) {
        (true, _) => Some("QEMU/KVM".to_owned()),
        (_, true) => Some("Xen".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn describes_this_machine() {
        let machine = Machine::of(Path::new("/tmp"), "x".to_owned());
        assert!(machine.cpus > 0 && machine.memory_bytes > 1 << 20, "{machine:?}");
        assert!(!machine.kernel.is_empty() && !machine.file_system.is_empty(), "{machine:?}");
    }

    const X86: &str = "processor\t: 0\nflags\t\t: fpu sse2\n";
    const X86_GUEST: &str = "processor\t: 0\nflags\t\t: fpu hypervisor\n";
    const ARM: &str = "processor\t: 0\nBogoMIPS\t: 243.75\nFeatures\t: fp asimd atomics\n";

    fn found(files: &[(&str, &str)]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        virtualization(&Root(dir.path().to_owned()))
    }

    #[test]
    fn uses_dmi_if_the_cpu_has_no_flags() {
        for (cpu, vendor, product, name) in [
            (ARM, "Amazon EC2", "t4g.medium", Some("Amazon EC2")),
            (ARM, "Amazon EC2", "c7g.metal", None),
            (ARM, "QEMU", "KVM Virtual Machine", Some("QEMU/KVM")),
            (ARM, "Google", "Google Compute Engine", Some("Google Compute Engine")),
            (ARM, "Google", "Caroline", None),
            (ARM, "Microsoft Corporation", "Virtual Machine", Some("Hyper-V or Azure")),
            (ARM, "Microsoft Corporation", "Surface Pro X", None),
            (
                ARM,
                "Apple Inc.",
                "Apple Virtualization Generic Platform",
                Some("Apple's Virtualization framework"),
            ),
            (ARM, "GIGABYTE", "R272-P30", None),
            (X86, "Microsoft Corporation", "Virtual Machine", None),
            (X86_GUEST, "Microsoft Corporation", "Virtual Machine", Some("Hyper-V or Azure")),
            (X86_GUEST, "Somebody", "Else", Some("a hypervisor (Somebody)")),
        ] {
            let files = [
                ("proc/cpuinfo", cpu),
                ("sys/class/dmi/id/sys_vendor", vendor),
                ("sys/class/dmi/id/product_name", product),
            ];
            assert_eq!(found(&files).as_deref(), name, "{vendor}, {product}");
        }
    }

    #[test]
    fn uses_the_device_tree_if_there_is_no_dmi() {
        let tree = |path, text| found(&[("proc/cpuinfo", ARM), (path, text)]);
        assert_eq!(
            tree("sys/firmware/devicetree/base/compatible", "linux,dummy-virt\0").as_deref(),
            Some("QEMU/KVM")
        );
        assert_eq!(
            tree("sys/firmware/devicetree/base/hypervisor/compatible", "xen,xen-4.17\0xen,xen\0").as_deref(),
            Some("Xen")
        );
        assert_eq!(tree("sys/firmware/devicetree/base/compatible", "raspberrypi,4-model-b\0"), None);
    }
}
