//! File modes and times, stored in the attributes that s3fs and rclone use.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{FileAttr, FileType, INodeNo};
use rung_bucket::{Attributes, Object};

const MODE: &str = "x-amz-meta-mode";
const MTIME: &str = "x-amz-meta-mtime";
const PERMISSION_BITS: u32 = 0o7777;
/// The size that programs are advised to read and write at once.
pub(crate) const IO_BYTES: u32 = 128 * 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Metadata {
    pub kind: FileType,
    pub permissions: u32,
    pub size: u64,
    pub modified: SystemTime,
    /// Of the stored object. `None` for a directory without a marker, and for a file whose
    /// changes were discarded.
    pub etag: Option<String>,
    /// Identifies the file across writes and renames.
    pub version: Option<u64>,
}

impl Metadata {
    pub fn new(kind: FileType, mode: u32) -> Self {
        let permissions = mode & PERMISSION_BITS;
        Self { kind, permissions, size: 0, modified: SystemTime::now(), etag: None, version: None }
    }

    /// A directory that exists only because keys begin with its name.
    pub fn implicit_directory(modified: SystemTime) -> Self {
        Self { modified, ..Self::new(FileType::Directory, 0o755) }
    }

    /// Attributes that are missing or malformed have defaults: any S3 client may set them.
    pub fn of(object: &Object) -> Self {
        let is_directory = object.key.ends_with('/');
        let mode = object.attributes.get(MODE).and_then(|text| parse_mode(text, is_directory));
        let (kind, default) = match mode.map(|mode| mode & libc::S_IFMT) {
            _ if is_directory => (FileType::Directory, 0o755),
            Some(libc::S_IFLNK) => (FileType::Symlink, 0o777),
            _ => (FileType::RegularFile, 0o644),
        };
        let modified = object.attributes.get(MTIME).and_then(|text| parse_time(text));
        Self {
            kind,
            permissions: mode.unwrap_or(default) & PERMISSION_BITS,
            size: if is_directory { 0 } else { object.size },
            modified: modified.unwrap_or(UNIX_EPOCH + Duration::from_millis(object.modified_ms)),
            etag: Some(object.etag.clone()),
            version: Some(object.version),
        }
    }

    /// Adds the mode and the time to an object's other attributes.
    pub fn to_attributes(&self, mut attributes: Attributes) -> Attributes {
        let kind = match self.kind {
            FileType::Directory => libc::S_IFDIR,
            FileType::Symlink => libc::S_IFLNK,
            _ => libc::S_IFREG,
        };
        let time = self.modified.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = format!("{}.{:09}", time.as_secs(), time.subsec_nanos());
        attributes.insert(MODE.to_owned(), (kind | self.permissions).to_string());
        attributes.insert(MTIME.to_owned(), time);
        attributes
    }

    /// The selected attributes only, so that a write does not undo another mount's `chmod`.
    pub fn changed_attributes(&self, has_mode: bool, has_time: bool) -> Attributes {
        let mut attributes = self.to_attributes(Attributes::new());
        attributes.retain(|name, _| if name == MODE { has_mode } else { has_time });
        attributes
    }

    pub fn is_same_file(&self, other: &Self) -> bool {
        self.version.zip(other.version).is_none_or(|(own, other)| own == other)
    }

    pub fn set_mode(&mut self, mode: u32) {
        self.permissions = mode & PERMISSION_BITS;
    }

    pub fn to_stat(&self, ino: u64, (uid, gid): (u32, u32), is_linked: bool) -> FileAttr {
        FileAttr {
            ino: INodeNo(ino),
            size: self.size,
            blocks: self.size.div_ceil(512),
            atime: self.modified,
            mtime: self.modified,
            ctime: self.modified,
            crtime: self.modified,
            kind: self.kind,
            perm: self.permissions as u16,
            // For a directory, 1 means that the number of subdirectories is unknown.
            nlink: u32::from(is_linked),
            uid,
            gid,
            rdev: 0,
            blksize: IO_BYTES,
            flags: 0,
        }
    }
}

/// s3fs writes `st_mode` in decimal and rclone in octal. The file type shows which it is.
fn parse_mode(text: &str, is_directory: bool) -> Option<u32> {
    let modes = [10, 8].into_iter().filter_map(|radix| u32::from_str_radix(text, radix).ok());
    modes.into_iter().find(|mode| match mode & !PERMISSION_BITS {
        libc::S_IFDIR => is_directory,
        libc::S_IFREG | libc::S_IFLNK => !is_directory,
        _ => false,
    })
}

/// Seconds since 1970, with an optional fraction.
fn parse_time(text: &str) -> Option<SystemTime> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    UNIX_EPOCH.checked_add(Duration::new(seconds.parse().ok()?, nanos))
}

/// Reads the lines of `bytes` as an object's key, mode and time. For the fuzzer.
///
/// # Panics
/// When the result changes by being stored and read again.
#[doc(hidden)]
pub fn parse_any(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.lines().map(str::to_owned);
    let key = lines.next().unwrap_or_default();
    let attributes = [MODE, MTIME].map(str::to_owned).into_iter().zip(lines).collect();
    let object =
        Object { key, attributes, size: 0, etag: String::new(), modified_ms: 0, version: 0 };
    let parsed = Metadata::of(&object);
    let attributes = parsed.to_attributes(Attributes::new());
    assert_eq!(Metadata::of(&Object { attributes, ..object }), parsed);
}
