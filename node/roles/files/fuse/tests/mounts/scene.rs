//! Two mounts in a mount namespace that only the test's thread and its children see.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rung_bucket::{Bucket, ListQuery, NewObject, Object};
use rung_fuse::{Mount, Options};
use tokio::runtime::{Builder, Runtime};

use crate::gated::GatedBucket;

pub struct Scene {
    pub a: PathBuf,
    pub b: PathBuf,
    pub bucket: Arc<GatedBucket>,
    pub mounts: Vec<Mount>,
    pub runtime: Runtime,
    reports: Arc<Mutex<String>>,
    dir: tempfile::TempDir,
}

fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap()
}

fn mount(to: &Path, flags: libc::c_ulong, options: &str) {
    let (to, options, kind) = (c_path(to), CString::new(options).unwrap(), c"fuse".as_ptr());
    // SAFETY: all pointers are strings with a final NUL that outlive the call.
    let result = unsafe { libc::mount(kind, to.as_ptr(), kind, flags, options.as_ptr().cast()) };
    assert_eq!(result, 0, "{}", io::Error::last_os_error());
}

impl Scene {
    /// `None` if the test is skipped.
    pub fn new() -> Option<Scene> {
        if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
            rung_test_support::skip("FUSE mounts need root and /dev/fuse");
            return None;
        }
        // With its own descriptors, no child of another test closes and so uploads this one's files.
        // SAFETY: the thread has opened nothing yet, and passes descriptors only to its own threads.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_FILES) }, 0);
        mount(Path::new("/"), libc::MS_REC | libc::MS_PRIVATE, "");
        // Without I/O, whose driver shares a descriptor with other threads.
        let runtime = Builder::new_multi_thread().enable_time().build().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let bucket = Arc::<GatedBucket>::default();
        let [a, b] = ["a", "b"].map(|name| dir.path().join(name));
        let reports = Arc::<Mutex<String>>::default();
        let mounts = [&a, &b].map(|path| {
            fs::create_dir(path).unwrap();
            let device = File::options().read(true).write(true).open("/dev/fuse").unwrap();
            let options = "rootmode=40000,user_id=0,group_id=0,default_permissions";
            mount(path, 0, &format!("fd={},{options}", device.as_raw_fd()));
            let (prefix, scratch) = ("media/".to_owned(), dir.path().to_owned());
            let reports = Arc::clone(&reports);
            let report = Arc::new(move |line: String| reports.lock().unwrap().push_str(&line));
            let options =
                Options { prefix, device: device.into(), uid: 0, gid: 0, scratch, report };
            Mount::start(bucket.clone(), options, runtime.handle().clone()).unwrap()
        });
        Some(Scene { a, b, bucket, mounts: mounts.into(), runtime, reports, dir })
    }

    /// Uploads as an S3 client does.
    pub fn put(&self, key: &str, body: &'static str, attributes: &[(&str, &str)]) {
        let attributes = attributes.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        let chunks = stream::iter([Ok(Bytes::from(body))]).boxed();
        let staged = self.runtime.block_on(self.bucket.stage(body.len() as u64, chunks)).unwrap();
        let object = NewObject { attributes, ..NewObject::new(key) };
        self.runtime.block_on(self.bucket.put(object, staged)).unwrap();
    }

    #[track_caller]
    pub fn assert_reported(&self, text: &str) {
        until(text, || self.reports.lock().unwrap().contains(text));
    }

    pub fn head(&self, key: &str) -> Object {
        self.runtime.block_on(self.bucket.head(key)).unwrap().expect(key)
    }

    pub fn keys(&self) -> Vec<String> {
        let listing = self.bucket.list(ListQuery { max: 1000, ..ListQuery::default() });
        self.runtime.block_on(listing).unwrap().objects.into_iter().map(|it| it.key).collect()
    }

    /// Runs a command in the parent of `a` and `b`.
    #[track_caller]
    pub fn run(&self, program: &str, script: &str) {
        let mut command = Command::new(program);
        let output = command.args(["-c", script]).current_dir(&self.dir).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        for path in [&self.a, &self.b] {
            // SAFETY: the path is a string with a final NUL that outlives the call.
            unsafe { libc::umount2(c_path(path).as_ptr(), libc::MNT_DETACH) };
        }
    }
}

/// Unlike dropping the file, this reports the error.
pub fn close(file: File) -> io::Result<()> {
    // SAFETY: the descriptor is owned here, and is not used again.
    if unsafe { libc::close(file.into_raw_fd()) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

pub fn errno<T>(result: io::Result<T>) -> i32 {
    result.err().and_then(|error| error.raw_os_error()).unwrap_or(0)
}

#[track_caller]
pub fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

pub fn names(directory: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub fn open_to_append(path: impl AsRef<Path>) -> File {
    File::options().read(true).append(true).create(true).open(path).unwrap()
}

pub fn open_to_edit(path: impl AsRef<Path>) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}
