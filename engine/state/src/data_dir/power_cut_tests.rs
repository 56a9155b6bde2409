//! Power cuts while a member creates or migrates its directory.

use std::path::Path;
use std::sync::Arc;

use base::files::{Disk, FORMAT};
use harness::fake_disk::directory;

use super::DataDir;

fn marker_text(format: u32) -> String {
    format!("graven data directory\nformat {format}\n")
}

#[test]
fn an_atomic_write_survives_a_power_cut_at_any_point() {
    let old = "old".repeat(300);
    let new = "new".repeat(200);
    for before in [&[][..], &[("file", old.as_str())], &[("file", old.as_str()), ("file.new", old.as_str())]]
    {
        let before = directory::tree(before);
        let write = |disk: Arc<dyn Disk>, root: &Path| {
            Ok(base::files::write_atomic_on(&*disk, &root.join("file"), new.as_bytes())?)
        };
        directory::at_every_operation(&before, write, |disk, root, is_complete| {
            let found = directory::read(root).remove("file");
            let is_old = found.as_ref() == before.get("file");
            assert!(found.as_ref() == Some(&new) || (is_old && !is_complete), "{found:?}");
            write(disk, root).unwrap();
            assert_eq!(directory::read(root), directory::tree(&[("file", &new)]));
        });
    }
}

#[test]
fn an_existing_directory_behind_a_link_is_synced_or_the_failure_is_reported() {
    let results = std::cell::RefCell::new(Vec::new());
    let create = |disk: Arc<dyn Disk>, root: &Path| {
        let (target, link) = (root.join("other/target"), root.join("link"));
        if !target.exists() {
            disk.create_dir(&target)?;
            std::os::unix::fs::symlink(&target, &link)?;
        }
        base::files::write_atomic_on(&*disk, &target.join("file"), b"data")?;
        let created = base::files::create_dirs_on(&*disk, &link);
        results.borrow_mut().push(created.is_ok());
        Ok(created?)
    };
    directory::at_every_operation(&directory::tree(&[("other/old", "")]), create, |_, root, is_complete| {
        assert!(!is_complete || root.join("other/target/file").exists());
    });
    assert!(results.into_inner().contains(&false));
}

/// A member's calls before it writes to its log.
fn start(disk: Arc<dyn Disk>, path: &Path, wal_dir: Option<&Path>) -> anyhow::Result<()> {
    let dir = DataDir::open_on(disk, path, wal_dir)?;
    dir.sync_entries()?;
    Ok(dir.raise_format()?)
}

#[test]
fn a_new_directory_survives_a_power_cut_at_any_point() {
    let whole = marker_text(FORMAT);
    for wal_dir in [None, Some("logs/one")] {
        let create = |disk, root: &Path| {
            start(disk, &root.join("data/one"), wal_dir.map(|dir| root.join(dir)).as_deref())
        };
        directory::at_every_operation(&directory::tree(&[]), create, |disk, root, is_complete| {
            let marker = || directory::read(root).remove("data/one/member/GRAVEN");
            let has_wal_dir = || root.join(wal_dir.unwrap_or("data/one/member/wal")).is_dir();
            assert!(marker().is_none_or(|text| text == whole));
            assert!(!is_complete || (marker().is_some() && has_wal_dir()));
            create(disk, root).unwrap();
            assert!(marker().is_some_and(|text| text == whole) && has_wal_dir());
        });
    }
}

#[test]
fn a_migration_survives_a_power_cut_at_any_point() {
    let earlier = marker_text(1);
    let whole = marker_text(FORMAT);
    let state = [("member/db", "data"), ("member/wal/0000000000000001.wal", "entries")];
    let old = directory::tree(&[state[0], state[1], ("GRAVEN", &earlier)]);
    let new = directory::tree(&[state[0], state[1], ("GRAVEN", &whole), ("member/GRAVEN", &whole)]);
    let migrate = |disk, root: &Path| start(disk, root, None);
    directory::at_every_operation(&old, migrate, |disk, root, is_complete| {
        let found = directory::read(root);
        assert!(!is_complete || found == new, "{found:?}");
        // An earlier release reads only its own marker.
        assert!(
            found["GRAVEN"] == whole || (found["GRAVEN"] == earlier && !found.contains_key("member/GRAVEN"))
        );
        migrate(disk, root).unwrap();
        assert_eq!(directory::read(root), new);
    });
}
