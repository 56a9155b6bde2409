//! Power cuts during the renames of a conversion in place, which are the same in both directions. `member/snap` stands
//! for etcd's directory.

use std::fs::OpenOptions;
use std::path::Path;
use std::sync::Arc;

use base::files::Disk;
use harness::fake_disk::directory::{Tree, at_every_operation, read, tree};

use super::{Directories, Swap};

const OLD_SEGMENTS: [&str; 2] =
    ["0000000000000000-0000000000000000.wal", "0000000000000001-0000000000000009.wal"];
const NEW_SEGMENT: &str = "0000000000000001.wal";

/// The files that a program reads.
fn in_use(root: &Path) -> Tree {
    let mut found = read(root);
    found.retain(|name, _| !["/converting/", "/replaced/"].iter().any(|dir| name.contains(dir)));
    found
}

fn convert(disk: Arc<dyn Disk>, root: &Path, dirs: &Directories) -> anyhow::Result<()> {
    dirs.recover(&*disk)?;
    if root.join("data/member/db").exists() {
        return Ok(());
    }
    let swap = Swap::begin(Arc::clone(&disk), dirs)?;
    let segment =
        disk.open(&swap.new_wal_dir().join(NEW_SEGMENT), OpenOptions::new().create(true).write(true))?;
    disk.write_at(&segment, 0, b"new")?;
    disk.sync(&segment)?;
    swap.write("db", "new")?;
    swap.write("snap", "new")?;
    swap.commit("etcd")?;
    Ok(())
}

#[test]
fn a_power_cut_leaves_the_old_files_or_the_new_ones() {
    for (log, is_separate) in [("data/member/wal", false), ("log", true)] {
        let [first, second, segment] =
            [OLD_SEGMENTS[0], OLD_SEGMENTS[1], NEW_SEGMENT].map(|name| format!("{log}/{name}"));
        let old = tree(&[("data/member/snap", "old"), (&first, "old"), (&second, "old")]);
        let new = tree(&[("data/member/snap", "new"), ("data/member/db", "new"), (&segment, "new")]);
        let dirs = |root: &Path| {
            Directories::new(&root.join("data"), is_separate.then(|| root.join(log)).as_deref())
        };
        at_every_operation(
            &old,
            |disk, root| convert(disk, root, &dirs(root)),
            |disk, root, is_complete| {
                let found = in_use(root);
                assert!(found == old || found == new || found.contains_key("data/proxy"), "etcd could start");
                dirs(root).recover(&*disk).unwrap();
                let found = in_use(root);
                assert!(found == new || found == old && !is_complete, "{found:?}");
                convert(disk, root, &dirs(root)).unwrap();
                assert_eq!(in_use(root), new);
                assert_eq!(
                    read(root).values().filter(|text| *text == "old").count(),
                    old.len(),
                    "all are kept"
                );
            },
        );
    }
}

#[test]
fn a_directory_that_takes_the_path_is_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    std::fs::create_dir_all(data.join("member/wal")).unwrap();
    let swap = Swap::begin(Arc::new(base::files::OsDisk), &Directories::new(&data, None)).unwrap();
    let staged = swap.new_member_dir();
    std::fs::rename(&data, root.path().join("moved")).unwrap();
    std::fs::create_dir_all(&staged).unwrap();
    std::fs::write(staged.join("db"), "of another conversion").unwrap();
    let before = read(&data);
    swap.write("snap", "new").unwrap_err();
    assert!(swap.commit("etcd").unwrap_err().to_string().contains("was moved to"));
    assert_eq!(read(&data), before);
}
