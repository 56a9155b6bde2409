//! The limits of cgroups on the I/O of a device, and how much of them is used.

use std::fmt;

use super::cgroups::{Cgroups, Directory, Version};

/// One limit of a cgroup on the I/O of one device.
#[derive(Clone, Debug)]
pub struct IoLimit {
    /// The major and minor number: `254:0`.
    pub device: String,
    /// What is limited.
    pub resource: IoResource,
    /// The most bytes or operations in a second.
    pub per_second: u64,
    directory: Directory,
}

/// What an [`IoLimit`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoResource {
    /// Bytes read.
    ReadBytes,
    /// Bytes written.
    WrittenBytes,
    /// Requests to read.
    Reads,
    /// Requests to write.
    Writes,
}

impl IoResource {
    const ALL: [IoResource; 4] =
        [IoResource::ReadBytes, IoResource::WrittenBytes, IoResource::Reads, IoResource::Writes];

    /// Whether it counts writes or their bytes.
    pub fn is_of_writes(self) -> bool {
        matches!(self, IoResource::Writes | IoResource::WrittenBytes)
    }

    /// Its keys in `io.max` and in `io.stat`.
    fn keys_of_version_2(self) -> (&'static str, &'static str) {
        match self {
            IoResource::ReadBytes => ("rbps", "rbytes"),
            IoResource::WrittenBytes => ("wbps", "wbytes"),
            IoResource::Reads => ("riops", "rios"),
            IoResource::Writes => ("wiops", "wios"),
        }
    }

    /// The ends of the names of the files with its limit and with its counter, and its word in the latter.
    fn names_of_version_1(self) -> (&'static str, &'static str, &'static str) {
        match self {
            IoResource::ReadBytes => ("read_bps_device", "io_service_bytes", "Read"),
            IoResource::WrittenBytes => ("write_bps_device", "io_service_bytes", "Write"),
            IoResource::Reads => ("read_iops_device", "io_serviced", "Read"),
            IoResource::Writes => ("write_iops_device", "io_serviced", "Write"),
        }
    }
}

impl Cgroups {
    /// The limits on I/O, for all devices.
    pub fn io_limits(&self) -> Vec<IoLimit> {
        let mut limits = Vec::new();
        for directory in self.directories("blkio") {
            let mut add = |device: &str, resource, per_second| {
                limits.push(IoLimit {
                    device: device.to_owned(),
                    resource,
                    per_second,
                    directory: directory.clone(),
                });
            };
            match directory.version {
                Version::V1 => read_version_1(&directory, &mut add),
                Version::V2 => read_version_2(&directory, &mut add),
            }
        }
        limits
    }

    /// The limits on writes, for a message: `wiops=120 on device 254:0`. Empty if there are none.
    pub fn describe_write_limits(&self) -> String {
        let limits = self.io_limits().into_iter().filter(|limit| limit.resource.is_of_writes());
        Vec::from_iter(limits.map(|limit| format!("{limit} on device {}", limit.device))).join(", ")
    }
}

/// Each resource has a file, with lines like `254:0 120`.
fn read_version_1(directory: &Directory, add: &mut impl FnMut(&str, IoResource, u64)) {
    for resource in IoResource::ALL {
        let text = directory.text(&format!("blkio.throttle.{}", resource.names_of_version_1().0));
        for (device, limit) in lines_by_device(&text.unwrap_or_default()) {
            if let Ok(limit) = limit.parse() {
                add(device, resource, limit);
            }
        }
    }
}

/// A line of `io.max` is `254:0 rbps=max wbps=1048576 riops=max wiops=120`.
fn read_version_2(directory: &Directory, add: &mut impl FnMut(&str, IoResource, u64)) {
    for (device, settings) in lines_by_device(&directory.text("io.max").unwrap_or_default()) {
        for resource in IoResource::ALL {
            if let Some(limit) = value_of(settings, resource.keys_of_version_2().0) {
                add(device, resource, limit);
            }
        }
    }
}

impl IoLimit {
    /// The bytes or operations that all processes under this limit have used so far.
    pub fn used(&self) -> Option<u64> {
        let (_, counter, word) = self.resource.names_of_version_1();
        let text = match self.directory.version {
            Version::V1 => self.directory.text(&format!("blkio.throttle.{counter}"))?,
            Version::V2 => self.directory.text("io.stat")?,
        };
        let mut lines = lines_by_device(&text).filter(|(device, _)| *device == self.device);
        lines.find_map(|(_, rest)| match self.directory.version {
            Version::V1 => rest.strip_prefix(word)?.trim().parse().ok(),
            Version::V2 => value_of(rest, self.resource.keys_of_version_2().1),
        })
    }
}

/// The limit without its device: `wiops=120` as in version 2, or `120 writes/s`.
impl fmt::Display for IoLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.directory.version == Version::V2 {
            return write!(f, "{}={}", self.resource.keys_of_version_2().0, self.per_second);
        }
        let unit = match self.resource {
            IoResource::ReadBytes => "B/s read",
            IoResource::WrittenBytes => "B/s written",
            IoResource::Reads => "reads/s",
            IoResource::Writes => "writes/s",
        };
        write!(f, "{} {unit}", self.per_second)
    }
}

fn lines_by_device(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(' '))
}

/// The number of `key` among words like `key=5`.
fn value_of(words: &str, key: &str) -> Option<u64> {
    words.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Files, machine};
    use super::*;

    #[test]
    fn reads_the_limits_and_counters_of_both_versions() {
        let cases: [(Files<'_>, _, _); 2] = [
            (
                &[
                    ("proc/self/cgroup", "0::/a/b\n"),
                    ("sys/fs/cgroup/a/io.max", "8:0 rbps=max wbps=1000 riops=30 wiops=max\n"),
                    (
                        "sys/fs/cgroup/a/io.stat",
                        "8:16 rbytes=9 wbytes=9\n8:0 rbytes=1 wbytes=2 rios=3 wios=4\n",
                    ),
                ],
                ["8:0 wbps=1000 Some(2)", "8:0 riops=30 Some(3)"],
                "wbps=1000 on device 8:0",
            ),
            (
                &[
                    ("proc/self/cgroup", "2:blkio:/a\n1:cpu:/\n"),
                    ("sys/fs/cgroup/blkio/a/blkio.throttle.read_bps_device", "7:0 4096\n"),
                    ("sys/fs/cgroup/blkio/a/blkio.throttle.write_iops_device", "7:0 40\n"),
                    (
                        "sys/fs/cgroup/blkio/a/blkio.throttle.io_serviced",
                        "7:1 Write 9\n7:0 Read 1\n7:0 Write 2\n",
                    ),
                ],
                ["7:0 4096 B/s read None", "7:0 40 writes/s Some(2)"],
                "40 writes/s on device 7:0",
            ),
        ];
        for (files, limits_and_use, description) in cases {
            let root = machine(files);
            let groups = Cgroups::below(root.path());
            let text = |limit: &IoLimit| format!("{} {limit} {:?}", limit.device, limit.used());
            assert_eq!(Vec::from_iter(groups.io_limits().iter().map(text)), limits_and_use);
            assert_eq!(groups.describe_write_limits(), description);
        }
    }
}
