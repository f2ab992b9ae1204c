//! A generation on this node's disk. It is named `APP.ID.partial` until it is complete and durable.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rung_api::soft::VolumeStatus;
use rung_host::machine::data_dir::disk_failure;
use rung_proto::Failure;
use rung_system::durable;
use rung_web::volume::{Chunk, Discard, Index, Scanner, read_chunk, write};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Its operations run one at a time, including those whose caller was canceled.
#[derive(Clone)]
pub(super) struct Directory {
    path: PathBuf,
    scanner: Arc<Mutex<Scanner>>,
}

/// The right to run a directory's next operation.
pub(super) struct Reservation(PathBuf, OwnedMutexGuard<Scanner>);

impl Reservation {
    /// Dropping the future interrupts a scan.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&Path, &mut Scanner) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (Self(path, mut scanner), caller) = (self, Arc::new(()));
        scanner.caller = Arc::downgrade(&caller);
        on_disk(path, move |path| work(path, &mut scanner)).await
    }
}

/// One pass over a partial directory.
pub(super) struct Pass {
    index: Index,
    /// Opened before the first write, so that its sync reports every failed one.
    handle: File,
}

/// Runs blocking work on a path.
pub(super) async fn on_disk<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let own = path.clone();
    let result = tokio::task::spawn_blocking(move || work(&own)).await;
    let result = result.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| disk_failure("an operation on a volume", &path, &error).next(""))
}

/// The generations in `root`, each with its app and whether it is complete.
pub(super) async fn list(
    root: PathBuf,
    reported: Vec<VolumeStatus>,
) -> Result<BTreeMap<u64, (String, bool)>, Failure> {
    on_disk(root, move |root| {
        let (mut found, mut has_new) = (BTreeMap::new(), false);
        for entry in fs::read_dir(root)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let stem = name.strip_suffix(".partial").unwrap_or(&name);
            let Some((app, Ok(id))) =
                stem.split_once('.').map(|(app, id)| (app, id.parse::<u64>()))
            else {
                continue;
            };
            if name == format!("{app}.{id}") {
                has_new |= !reported.iter().any(|it| it.generation == id && it.is_complete);
                found.insert(id, (app.to_owned(), true));
            } else if name == format!("{app}.{id}.partial") {
                found.entry(id).or_insert((app.to_owned(), false));
            }
        }
        // The report lets the leader delete the source, so the rename must be durable first.
        if has_new {
            File::open(root)?.sync_all()?;
        }
        Ok(found)
    })
    .await
}

fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

impl Directory {
    pub fn new(path: PathBuf) -> Self {
        Self { path, scanner: Arc::default() }
    }

    pub async fn reserve(&self) -> Reservation {
        Reservation(self.path.clone(), Arc::clone(&self.scanner).lock_owned().await)
    }

    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path, &mut Scanner) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        self.reserve().await.run(work).await
    }

    pub async fn is_complete(&self) -> Result<bool, Failure> {
        self.run(|path, _| {
            durable::sync_parent(path)?;
            path.try_exists()
        })
        .await
    }

    pub async fn read(&self, chunk: Chunk) -> Result<Vec<u8>, Failure> {
        on_disk(self.path.clone(), move |path| read_chunk(path, &chunk)).await
    }

    /// Returns the chunks that the partial directory lacks. It resumes after any interruption.
    pub async fn begin(&self, index: Index) -> Result<(Pass, Vec<Chunk>), Failure> {
        self.run(|path, scanner| {
            let path = partial(path);
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            let handle = File::open(&path)?;
            sync(&handle, &path)?;
            let missing = write::prepare(&path, &scanner.scan_live(&path, &mut Discard)?, &index)?;
            Ok((Pass { index, handle }, missing))
        })
        .await
    }

    pub async fn write(&self, chunk: Chunk, bytes: Vec<u8>) -> Result<(), Failure> {
        self.run(move |path, _| write::chunk(&partial(path), &chunk, &bytes)).await
    }

    /// Makes a pass durable. The last one completes the directory.
    pub async fn end(&self, pass: Pass, is_last: bool) -> Result<(), Failure> {
        self.run(move |path, _| {
            if !is_last {
                return sync(&pass.handle, &partial(path));
            }
            write::finish(&partial(path), &pass.index)?;
            sync(&pass.handle, &partial(path))?;
            fs::rename(partial(path), path)?;
            Ok(rustix::fs::syncfs(&pass.handle)?)
        })
        .await
    }

    /// A complete directory is renamed first, so that a crash leaves none that is half deleted.
    pub async fn remove(&self, is_complete: bool) -> Result<(), Failure> {
        self.run(move |path, _| {
            if is_complete {
                tracing::info!(path = %path.display(), "deleting a moved or removed volume");
                fs::rename(path, partial(path))?;
            }
            fs::remove_dir_all(partial(path))
        })
        .await
    }
}

/// After a failed write, the page cache may have data that the disk lacks, so the copy starts over.
fn sync(handle: &File, partial: &Path) -> io::Result<()> {
    rustix::fs::syncfs(handle).or_else(|error| fs::remove_dir_all(partial).and(Err(error.into())))
}
