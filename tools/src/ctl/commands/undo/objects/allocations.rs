//! Makes sure that no address, port, device or storage is given out twice.

use std::collections::HashMap;
use std::net::IpAddr;

use serde_json::Value;

use super::object::{Object, items, text};
use super::plan::{Action, Item};
use super::registry::Registry;
use crate::cli::Exit;

/// The resources whose objects hold something, their paths and their kinds.
const HOLDERS: [(&str, &str, &str); 4] = [
    ("services", "services/specs", "Service"),
    ("pods", "pods", "Pod"),
    ("nodes", "minions", "Node"),
    ("persistentvolumes", "persistentvolumes", "PersistentVolume"),
];

/// The sources of a volume that are compared, each with the fields that identify its storage.
const STORAGE: [(&str, &[&str]); 11] = [
    ("csi", &["driver", "volumeHandle"]),
    ("local", &["path"]),
    ("nfs", &["server", "path"]),
    ("iscsi", &["iqn", "lun"]),
    ("fc", &["targetWWNs", "lun", "wwids"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskURI"]),
    ("cinder", &["volumeID"]),
    ("gcePersistentDisk", &["pdName"]),
    ("portworxVolume", &["volumeID"]),
    ("vsphereVolume", &["volumePath"]),
];
const RANGE: &str = "address range ";

/// Leaves out the objects that need what another object has got after revision `since`.
pub(super) fn check(all: &mut [Item], since: i64, current: &Registry<'_>) -> Result<(), Exit> {
    // An IPAddress also tells the address of an encrypted Service.
    let mut by_service: HashMap<String, Vec<String>> = HashMap::new();
    for Item { object, .. } in all.iter().filter(|item| item.object.resource == "ipaddresses") {
        by_service
            .entry(parent(object).unwrap_or_default())
            .or_default()
            .push(format!("address {}", object.name));
    }
    for (resource, path, kind) in HOLDERS {
        let is_checked = |item: &Item| item.is_written() && item.object.resource == resource;
        let (mut holders, is_service) = (HashMap::<String, Vec<String>>::new(), resource == "services");
        if !all.iter().any(is_checked) {
            continue;
        }
        if is_service {
            current.for_each("ipaddresses", |address| {
                holders.entry(format!("address {}", address.name)).or_default().extend(parent(&address));
            })?;
        }
        current.scan(path, |kv| {
            let is_newer = match resource {
                "services" => true,
                // A volume keeps its storage, which it may have shared all along.
                "persistentvolumes" => {
                    kv.create_revision > since && !all.iter().any(|item| item.object.kv.key == kv.key)
                }
                _ => kv.mod_revision > since,
            };
            if let Some(other) = is_newer.then(|| current.object(kv)).flatten() {
                for held in held_by(&other) {
                    holders.entry(held).or_default().push(other.full_name());
                }
            }
            true
        })?;
        for item in all.iter_mut().filter(|item| is_checked(item)) {
            let own = item.object.full_name();
            let addresses = by_service.get(&own).filter(|_| is_service).into_iter().flatten();
            for needed in held_by(&item.object).iter().chain(addresses) {
                let ranges = needed.starts_with(RANGE).then(|| holders.iter()).into_iter().flatten();
                let overlapping = ranges.filter(|(held, _)| overlap(needed, held)).map(|(_, names)| names);
                let mut names = holders.get(needed).into_iter().chain(overlapping).flatten();
                if let Some(holder) = names.find(|holder| **holder != own) {
                    leave_to_controller(item, &format!("its {needed} belongs to {kind} {holder} now"));
                }
            }
        }
    }
    Ok(())
}

/// Lets the scheduler allocate devices again. Kubernetes remembers the UIDs of deleted pods and takes their devices
/// away, so a restored pod would run on a device that another pod can get.
pub(super) fn release_devices(all: &mut [Item]) {
    for item in all.iter_mut().filter(|item| item.is_written()) {
        match &item.object.resource[..] {
            "pods" => {
                let pod = item.object.fields();
                let has_claim = !items(&pod["spec"]["resourceClaims"]).is_empty()
                    || pod["status"]["extendedResourceClaimStatus"].is_object();
                if has_claim && !is_finished(&pod) {
                    leave_to_controller(item, "its devices were released");
                }
            }
            "resourceclaims" if item.object.metadata.is_none() => {
                item.leave_out(Action::Lost, "it is encrypted, so its devices cannot be released");
            }
            "resourceclaims" => item.object.edit(server_base::kubernetes::without_status),
            _ => {}
        }
    }
}

pub(super) fn node_ports(service: &Value) -> Vec<u64> {
    let ports = items(&service["spec"]["ports"]).iter().map(|port| &port["nodePort"]);
    ports
        .chain([&service["spec"]["healthCheckNodePort"]])
        .filter_map(Value::as_u64)
        .filter(|port| *port != 0)
        .collect()
}

fn leave_to_controller(item: &mut Item, why: &str) {
    let fields = item.object.fields();
    let has_controller =
        items(&fields["metadata"]["ownerReferences"]).iter().any(|owner| owner["controller"] == true);
    match item.object.resource == "pods" && has_controller {
        true => item.leave_out(Action::Recreated, format!("{why}; its controller creates another pod")),
        false => item.leave_out(Action::Lost, why),
    }
}

/// Such as `address 10.96.0.7` and `node port 30080`.
fn held_by(object: &Object) -> Vec<String> {
    let fields = object.fields();
    let (spec, mut addresses, mut others) = (&fields["spec"], Vec::new(), Vec::new());
    match &object.resource[..] {
        "services" => {
            addresses.extend(items(&spec["clusterIPs"]).iter().chain([&spec["clusterIP"]]));
            others.extend(node_ports(&fields).iter().map(|port| format!("node port {port}")));
        }
        "pods" if !is_finished(&fields) => {
            let (ips, node) = (items(&fields["status"]["podIPs"]).iter(), text(&spec["nodeName"]));
            addresses.extend(ips.map(|one| &one["ip"]).filter(|_| spec["hostNetwork"] != true));
            // An init container with this policy keeps running.
            let sidecars =
                items(&spec["initContainers"]).iter().filter(|one| one["restartPolicy"] == "Always");
            for port in items(&spec["containers"]).iter().chain(sidecars).flat_map(|one| items(&one["ports"]))
            {
                let number = port["hostPort"].as_u64().filter(|number| *number != 0 && !node.is_empty());
                others.extend(
                    number.map(|number| format!("port {number}/{} of node {node}", text(&port["protocol"]))),
                );
            }
        }
        "nodes" => {
            others.extend(items(&spec["podCIDRs"]).iter().map(|range| format!("{RANGE}{}", text(range))))
        }
        "persistentvolumes" => others.extend(storage(spec)),
        _ => {}
    }
    let addresses = addresses.into_iter().map(text).filter(|ip| !matches!(*ip, "" | "None"));
    addresses.map(|ip| format!("address {ip}")).chain(others).collect()
}

/// Such as `storage csi ebs.csi.aws.com vol-1`.
fn storage(spec: &Value) -> Option<String> {
    let (source, fields) = STORAGE.into_iter().find(|(source, _)| spec[*source].is_object())?;
    let mut values: Vec<&Value> = fields.iter().map(|field| &spec[source][*field]).collect();
    if source == "local" {
        let terms = items(&spec["nodeAffinity"]["required"]["nodeSelectorTerms"]).iter();
        let rules =
            terms.flat_map(|term| items(&term["matchExpressions"]).iter().chain(items(&term["matchFields"])));
        values.extend(rules.flat_map(|rule| items(&rule["values"])));
    }
    values.retain(|value| !value.is_null());
    let words = values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    Some(format!("storage {source} {}", words.collect::<Vec<_>>().join(" ")))
}

/// Whether two address ranges of [`held_by`] share an address. Their sizes may differ.
fn overlap(one: &str, other: &str) -> bool {
    let parse = |range: &str| {
        let (address, bits) = range.strip_prefix(RANGE)?.split_once('/')?;
        let bits = u32::from(bits.parse::<u8>().ok()?);
        Some(match address.parse::<IpAddr>().ok()? {
            IpAddr::V4(address) => (address.to_ipv6_mapped().to_bits(), 96 + bits),
            IpAddr::V6(address) => (address.to_bits(), bits),
        })
    };
    parse(one).zip(parse(other)).is_some_and(|((one, one_bits), (other, other_bits))| {
        (one ^ other).leading_zeros() >= one_bits.min(other_bits)
    })
}

pub(super) fn is_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// The Service of an IPAddress, as `namespace/name`.
fn parent(address: &Object) -> Option<String> {
    let parent = &address.fields()["spec"]["parentRef"];
    Some(format!("{}/{}", text(&parent["namespace"]), parent["name"].as_str()?))
}
