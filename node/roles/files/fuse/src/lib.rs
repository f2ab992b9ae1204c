//! Serves a key prefix of a bucket as a directory, through FUSE.
//!
//! Consistency is close-to-open. The kernel caches no names, so every path is looked up in the
//! bucket. An inode stands for one version of a file's content: when another mount has changed
//! the file, the lookup returns a new inode. Open files therefore keep their version, until `flock`
//! or the upload of an append refreshes it. The kernel caches no attributes of files, and drops
//! its cached pages when they change.
//!
//! The server sends the kernel no notifications. They wait for locks that pending requests hold,
//! so a node that is killed at that moment could never exit.

mod attributes;
mod blocks;
mod changes;
mod files;
mod handle;
mod inodes;
mod kernel;
mod listing;
mod locks;
mod metadata;
mod names;
mod scratch;
mod upload;
mod volume;

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fuser::{Config, Session, SessionACL};
use rung_bucket::Bucket;
use tokio::runtime::Handle;

use crate::kernel::Dispatcher;
pub use crate::metadata::parse_any;
use crate::volume::Volume;

/// Receives a message for each failed write or upload, at a limited rate. It may block.
pub type Report = Arc<dyn Fn(String) + Send + Sync>;

/// What to serve, and where.
pub struct Options {
    /// The keys to serve, such as `media/`.
    pub prefix: String,
    /// `/dev/fuse`, already mounted with `default_permissions`. No other process may keep it
    /// open, so that the kernel fails all requests when this process dies.
    pub device: OwnedFd,
    /// The owner of every file.
    pub uid: u32,
    pub gid: u32,
    /// A directory for the anonymous files that hold writes until they are uploaded.
    pub scratch: PathBuf,
    pub report: Report,
}

/// A directory that is being served.
///
/// After it is dropped, files that are still open can be closed, which uploads them. All other
/// requests fail with `ENOTCONN`. Its thread exits when the directory is unmounted.
#[derive(Debug)]
pub struct Mount {
    is_stopped: Arc<AtomicBool>,
}

impl Mount {
    /// Starts a thread that reads requests and runs each as a task on `runtime`. Does not block.
    ///
    /// # Errors
    /// When the prefix does not end in a slash, or the thread cannot be started.
    pub fn start(bucket: Arc<dyn Bucket>, options: Options, runtime: Handle) -> io::Result<Mount> {
        let Options { prefix, device, uid, gid, scratch, report } = options;
        if !prefix.ends_with('/') {
            let message = format!("the prefix {prefix:?} does not end in a slash");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let volume = Arc::new(Volume::new(bucket, prefix, (uid, gid), scratch, runtime, report));
        volume.spawn(Volume::tick(Arc::downgrade(&volume)));
        let (span, is_stopped) = (volume.span.clone(), Arc::new(AtomicBool::new(false)));
        let dispatcher = Dispatcher::new(volume, Arc::clone(&is_stopped));
        std::thread::Builder::new().name("fuse".to_owned()).spawn(move || {
            // The mount namespace decides which processes reach the directory.
            let session = Session::from_fd(dispatcher, device, SessionACL::All, Config::default());
            match session.and_then(Session::run) {
                // The process exited before the handshake.
                Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
                Err(error) => tracing::warn!(parent: &span, %error, "the FUSE session failed"),
                Ok(()) => {}
            }
        })?;
        Ok(Mount { is_stopped })
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
