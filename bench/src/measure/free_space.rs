//! The guard for free space protects the file system of the directory, and each file system that holds the sparse image
//! of a loop device below it. An image grows when new blocks are written, and does not shrink when the test files are
//! removed.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use super::disks::Disk;
use super::mount::Mount;
use super::public_text::printable;
use super::storage::Storage;
use super::units::bytes;
use super::work_dir::{free_bytes, usage};
use crate::error::{Error, Result};

const SMALL_RESERVE_BYTES: u64 = 64 << 20;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// The bytes of a file system. Those that are reserved for root are neither used nor free.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// 0 if the file system does not report it.
    pub size: u64,
    /// Taken by files and metadata.
    pub used: u64,
    /// See [`free_bytes`].
    pub free: u64,
}

impl Space {
    /// The file system that holds `path`.
    pub fn of(path: &Path) -> Result<Space> {
        let found = statvfs(path).map_err(|error| Error::io("get the size of", path)(error.into()))?;
        Ok(Space {
            size: found.f_blocks.saturating_mul(found.f_frsize),
            used: found.f_blocks.saturating_sub(found.f_bfree).saturating_mul(found.f_frsize),
            free: free_bytes(path)?,
        })
    }

    /// The fill level with `more` bytes, as `df` computes it.
    pub fn percent_with(self, more: u64) -> f64 {
        100.0 * (self.used + more) as f64 / (self.used as f64 + self.free as f64)
    }
}

/// The space that stays free, because a full file system harms its other users.
#[derive(Clone, Copy, Debug)]
pub enum Reserve {
    /// 64 MiB, for a command that needs a fixed amount of space.
    Small,
    /// A tenth of the file system, for a command that can fill it. Below that, a kubelet evicts pods by default.
    Tenth,
}

impl Reserve {
    /// The reserve of a file system.
    pub fn bytes(self, space: Space) -> u64 {
        match self {
            Reserve::Small => SMALL_RESERVE_BYTES,
            Reserve::Tenth => space.size / 10,
        }
    }
}

/// What a command is going to write.
#[derive(Clone, Copy, Debug)]
pub struct SpaceNeed {
    peak_bytes: u64,
    /// The sizes of all files, with those that are removed during the run.
    created_bytes: u64,
    written_bytes: u64,
}

impl SpaceNeed {
    /// Files that are created and removed during the run. A new file may get other blocks than a removed one had.
    pub fn new_files(peak_bytes: u64, written_bytes: u64) -> SpaceNeed {
        let written_bytes = written_bytes.max(peak_bytes);
        SpaceNeed { peak_bytes, created_bytes: written_bytes, written_bytes }
    }

    /// Files of `peak_bytes` that are created once, and then overwritten.
    pub fn overwrites(peak_bytes: u64, written_bytes: u64) -> SpaceNeed {
        SpaceNeed { peak_bytes, created_bytes: peak_bytes, written_bytes: written_bytes.max(peak_bytes) }
    }
}

/// Keeps a reserve free in a directory, and below the sparse images that store it.
#[derive(Clone, Debug)]
pub struct SpaceGuard {
    dir: PathBuf,
    reserve: Reserve,
    images: Vec<Image>,
    copies_on_write: bool,
}

impl SpaceGuard {
    /// Finds the images below `dir`. This can wait for the disk.
    pub fn new(dir: &Path, reserve: Reserve) -> SpaceGuard {
        let storage = Storage::of(dir);
        let images = storage.disks().iter().filter_map(Image::of).collect();
        SpaceGuard { dir: dir.to_owned(), reserve, images, copies_on_write: storage.copies_on_write }
    }

    /// Rejects a request that does not fit. `remedy` is appended to the error.
    pub fn check(&self, need: SpaceNeed, remedy: &str) -> Result<()> {
        let space = Space::of(&self.dir)?;
        let reserve = self.reserve.bytes(space);
        let needed = need.peak_bytes.saturating_add(reserve);
        if needed > space.free {
            let [needed, reserve, free] = [needed, reserve, space.free].map(bytes);
            let what = format!(
                "has too little space: {needed} are needed at one time and {free} are free \
                 ({reserve} stay free for others); {remedy}"
            );
            return Err(usage(&self.dir, &what));
        }
        let new_bytes = if self.copies_on_write { need.written_bytes } else { need.created_bytes };
        let Some(Shortage { image, growth, room }) = self.shortage(new_bytes) else { return Ok(()) };
        let (growth, room) = (bytes(growth), bytes(room));
        Err(Error::Usage(format!(
            "the sparse image {image} would grow by {growth}, and has room for {room}: {remedy}"
        )))
    }

    /// The most bytes that the files may take at one time.
    pub(crate) fn max_peak_bytes(&self) -> Result<u64> {
        let space = Space::of(&self.dir)?;
        Ok(space.free.saturating_sub(self.reserve.bytes(space)).min(self.max_written_bytes()))
    }

    /// The most bytes that may be written to new files. `u64::MAX` if every image has room for all of its holes.
    pub fn max_written_bytes(&self) -> u64 {
        let limit = |image: &Image| {
            let room = self.room_for(image)?;
            let sharing = self.images_beside(image).count() as u64;
            (self.growth_beside(image, u64::MAX) > room).then_some(room / sharing)
        };
        self.images.iter().filter_map(limit).min().unwrap_or(u64::MAX)
    }

    /// Fails if `more_bytes` would take a part of a reserve. It is cheap enough to call many times a second.
    pub fn ensure_free(&self, more_bytes: u64) -> Result<()> {
        let space = Space::of(&self.dir)?;
        let least = self.reserve.bytes(space).saturating_add(more_bytes);
        if space.free < least {
            let (dir, least) = (printable(&self.dir.to_string_lossy()), bytes(least));
            return Err(Error::Wrong(format!(
                "stopped to leave room for others: {dir} had less than {least} free"
            )));
        }
        self.ensure_images_can_grow(more_bytes)
    }

    /// The part of [`SpaceGuard::ensure_free`] for the images, for a command that goes on in a full directory.
    pub(crate) fn ensure_images_can_grow(&self, more_bytes: u64) -> Result<()> {
        let Some(Shortage { image, .. }) = self.shortage(more_bytes.max(1)) else { return Ok(()) };
        Err(Error::Wrong(format!(
            "stopped to leave room for others: the sparse image {image} had no more room to grow"
        )))
    }

    fn shortage(&self, new_bytes: u64) -> Option<Shortage> {
        self.images.iter().find_map(|image| {
            let (growth, room) = (self.growth_beside(image, new_bytes), self.room_for(image)?);
            (growth > room).then(|| Shortage {
                image: printable(&image.path.to_string_lossy()),
                growth,
                room,
            })
        })
    }

    /// `None` if the file system of the image does not report its size.
    fn room_for(&self, image: &Image) -> Option<u64> {
        let space = Space::of(&image.host).ok().filter(|space| space.size > 0)?;
        Some(space.free.saturating_sub(self.reserve.bytes(space)))
    }

    /// The growth of all images on the file system of `image`. In a mirror, each of them gets all bytes.
    fn growth_beside(&self, image: &Image, new_bytes: u64) -> u64 {
        self.images_beside(image).map(|image| image.hole_bytes().min(new_bytes)).fold(0, u64::saturating_add)
    }

    fn images_beside(&self, image: &Image) -> impl Iterator<Item = &Image> {
        let device = image.host_device;
        self.images.iter().filter(move |other| other.host_device == device)
    }
}

/// An image whose file system has too little room.
struct Shortage {
    image: String,
    growth: u64,
    room: u64,
}

/// The file of a loop device.
#[derive(Clone, Debug)]
struct Image {
    path: PathBuf,
    /// A path on its file system.
    host: PathBuf,
    host_device: u64,
    device_bytes: u64,
}

impl Image {
    /// `None` for another kind of disk, and for a file whose file system is not visible here.
    fn of(disk: &Disk) -> Option<Image> {
        let (path, device_bytes) = (disk.backing_file()?, disk.bytes()?);
        let is_deleted = path.to_string_lossy().ends_with(" (deleted)");
        let host = match fs::metadata(&path) {
            // After a later mount, or in another mount namespace, the path can name another file.
            Ok(found) => (found.is_file() && found.len() >= device_bytes).then(|| path.clone())?,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Mount::of(Path::new("/"), &path)?.point
            }
            // The path of a file on an unmounted file system starts at `/`.
            Err(_) => path.parent().filter(|dir| is_deleted && *dir != Path::new("/"))?.to_owned(),
        };
        let host_device = fs::metadata(&host).ok()?.dev();
        Some(Image { path, host, host_device, device_bytes })
    }

    /// A file that is deleted or hidden may be all holes.
    fn hole_bytes(&self) -> u64 {
        let holes = |file: fs::Metadata| file.len().saturating_sub(file.blocks() * SECTOR_BYTES);
        fs::metadata(&self.path).map_or(self.device_bytes, holes).min(self.device_bytes)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// A guard for a directory that is stored in `count` images. Their holes exceed the free space.
    fn guard(dir: &Path, count: usize) -> SpaceGuard {
        let image = Image {
            path: dir.join("image (deleted)"),
            host: dir.to_owned(),
            host_device: 1,
            device_bytes: u64::MAX,
        };
        let images = vec![image; count];
        SpaceGuard { dir: dir.to_owned(), reserve: Reserve::Small, images, copies_on_write: false }
    }

    #[test]
    fn an_image_grows_by_new_files_and_by_copied_overwrites() {
        let dir = tempfile::tempdir().unwrap();
        let (guard, much) = (guard(dir.path(), 1), Space::of(dir.path()).unwrap().size);
        guard.check(SpaceNeed::overwrites(1, much), "").unwrap();
        let error = guard.check(SpaceNeed::new_files(1, much), "write less").unwrap_err().to_string();
        assert!(error.contains("(deleted) would grow by") && error.ends_with(": write less"), "{error}");
        assert!(guard.ensure_images_can_grow(much).is_err());
        let copying = SpaceGuard { copies_on_write: true, ..guard };
        assert!(copying.check(SpaceNeed::overwrites(1, much), "").is_err());
    }

    #[test]
    fn images_on_one_file_system_share_its_room() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(guard(dir.path(), 0).max_written_bytes(), u64::MAX);
        let need = SpaceNeed::new_files(1, guard(dir.path(), 1).max_written_bytes() / 10);
        guard(dir.path(), 1).check(need, "").unwrap();
        assert!(guard(dir.path(), 100).check(need, "").is_err());
    }
}
