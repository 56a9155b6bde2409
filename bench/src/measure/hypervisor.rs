//! Detects a virtual machine, where the host determines what a sync does.

use base::host::{self, CpuInfo};

use crate::measure::root::Root;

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

/// The name of the hypervisor, or `None` on a physical machine.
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
