//! `ctl files cp`.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rung_proto::{Code, Failure};
use rung_s3_client::{Attributes, ReaderSource, Source};
use tokio::sync::Semaphore;

use super::acl::Acls;
use super::local::{Output, path_below};
use super::location::{Argument, Location, Remote};
use super::sync::{time_attribute, upload_time, version};
use super::{Planned, Summary};
use crate::args::CopyArguments;
use crate::client::Client;
use crate::meter;
use crate::output::{Exit, Screen};
use crate::render::files::{amount, escape};

/// Each upload holds up to two parts in memory.
const PARALLEL_COPIES: usize = 4;
const PARALLEL_COMPARISONS: usize = 16;
/// Small folders are copied together, up to this many files.
const BATCH_FILES: usize = 1000;
const INTERRUPTED: u8 = 130;

pub async fn run(screen: &Screen, client: &Client, args: CopyArguments) -> Result<Exit, Failure> {
    let (from, to) = (Argument::parse(&args.source)?, Argument::parse(&args.destination)?);
    check(from, to, &args)?;
    let from = Location::open(client, from, &args).await?;
    let to = Location::open(client, to, &args).await?;
    let CopyArguments { dry_run, sync, .. } = args;
    let summary = Summary { dry_run, unchanged: sync.then_some(0), ..Summary::default() }.into();
    let slots = Semaphore::new(PARALLEL_COPIES);
    let acls = Acls::new(&from, &to, &args).await?;
    let copier = Copier { screen, dry_run, sync, acls, slots, summary, moved: AtomicU64::new(0) };
    let prints_data = matches!(to, Location::Stream) && !args.dry_run;
    let work = async {
        if args.recursive { copier.folder(&from, &to).await } else { copier.single(from, to).await }
    };
    let status = || {
        format!("copying: {}", amount(copier.summary.borrow().objects, copier.moved.load(Relaxed)))
    };
    if prints_data {
        return work.await.map(|()| Exit::Done);
    }
    tokio::select! {
        result = meter::show(screen, Box::pin(work), status) => result?,
        Ok(()) = tokio::signal::ctrl_c() => {
            // Dropped uploads abort themselves in the background.
            tokio::time::sleep(Duration::from_millis(500)).await;
            return Ok(Exit::Command(INTERRUPTED));
        }
    }
    Ok(copier.summary.take().report(screen, ["would copy", "copied"]))
}

fn check(from: Argument<'_>, to: Argument<'_>, args: &CopyArguments) -> Result<(), Failure> {
    let usage = |what: &str, next: &str| Err(Failure::new(Code::Usage, what).next(next));
    let either = |test: fn(&Argument<'_>) -> bool| test(&from) || test(&to);
    let is_outside = either(|it| matches!(it, Argument::Outside { .. }));
    if !is_outside && !either(|it| matches!(it, Argument::App { .. })) {
        return usage("neither location is in a bucket", "write an object as APP:KEY");
    }
    if !is_outside
        && (args.endpoint.is_some() || args.region.is_some() || args.credentials_file.is_some())
    {
        let what = "--endpoint, --region and --credentials-file apply only to s3:// locations";
        return usage(what, "remove them, or write the location as s3://BUCKET/KEY");
    }
    if args.recursive && either(|it| *it == Argument::Stream) {
        return usage("a folder cannot be copied from or to -", "remove --recursive");
    }
    if args.sync && either(|it| *it == Argument::Stream) {
        return usage("- has no modification time to compare", "remove --sync");
    }
    if from == Argument::Stream && args.credentials_file.as_deref() == Some(Path::new("-")) {
        return usage("standard input is used twice", "put the credentials in a file");
    }
    Ok(())
}

struct Copier<'a> {
    screen: &'a Screen,
    dry_run: bool,
    sync: bool,
    acls: Acls,
    slots: Semaphore,
    summary: RefCell<Summary>,
    /// Bytes so far, including those of unfinished copies.
    moved: AtomicU64,
}

/// Adds the bytes of a source to a counter.
struct Counted<'a, S>(S, &'a AtomicU64);

impl<S: Source> Source for Counted<'_, S> {
    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        let chunk = self.0.read().await?;
        self.1.fetch_add(chunk.as_ref().map_or(0, Bytes::len) as u64, Relaxed);
        Ok(chunk)
    }
}

struct Transfer {
    from: Location,
    to: Location,
    /// Unknown for a stream.
    size: Option<u64>,
    /// When the source was uploaded, if it is an object.
    uploaded: Option<SystemTime>,
}

impl Copier<'_> {
    async fn single(&self, from: Location, to: Location) -> Result<(), Failure> {
        let (name, size) = match &from {
            Location::Stream => (None, None),
            Location::Local(path) => {
                let metadata = fs::metadata(path).map_err(unusable(path))?;
                if metadata.is_dir() {
                    let what = format!("{} is a folder", path.display());
                    return Err(Failure::new(Code::Usage, what).next("add --recursive"));
                }
                let name = path.file_name().and_then(|name| name.to_str());
                (name, metadata.is_file().then_some(metadata.len()))
            }
            Location::Remote(remote) => (remote.key.rsplit('/').next(), Some(remote.size().await?)),
        };
        let is_folder = match &to {
            Location::Stream => false,
            Location::Local(path) => path.is_dir() || path.to_string_lossy().ends_with('/'),
            Location::Remote(remote) => remote.is_folder(),
        };
        let inside = || child(&to, name.filter(|name| !name.is_empty())?);
        let to = if is_folder { inside() } else { Some(to.clone()) }.ok_or_else(|| {
            Failure::new(Code::Usage, "the source has no name that is usable in that folder")
                .next("specify the full name of the destination")
        })?;
        let mut uploaded = None;
        if let (Location::Remote(remote), true) = (&from, self.sync) {
            let page = remote.list(true).page().await.map_err(remote.failed())?;
            uploaded = page.and_then(|page| upload_time(page.objects.first()?));
        }
        self.copy(Transfer { from, to, size, uploaded }).await
    }

    async fn folder(&self, from: &Location, to: &Location) -> Result<(), Failure> {
        match from {
            Location::Remote(remote) => self.remote_folder(&remote.folder(), to).await,
            Location::Local(path) => self.local_folder(path, to).await,
            Location::Stream => Err(Failure::new(Code::Usage, "standard input is not a folder")),
        }
    }

    async fn remote_folder(&self, from: &Remote, to: &Location) -> Result<(), Failure> {
        if let Location::Remote(to) = to
            && to.bucket == from.bucket
            && to.folder().key.starts_with(&from.key)
        {
            return Err(Failure::new(Code::Usage, "a folder cannot be copied into itself"));
        }
        let (mut listing, mut found) = (from.list(false), from.key.is_empty());
        while let Some(page) = listing.page().await.map_err(from.failed())? {
            found = true;
            let objects = page.objects.into_iter().filter(|object| object.key != from.key);
            let transfers = objects.filter_map(|object| {
                let to = child(to, &object.key[from.key.len()..]);
                let uploaded = upload_time(&object);
                let from = Location::Remote(from.with_key(object.key));
                if to.is_none() {
                    self.skip(&from, "its key is not a safe file name in the destination");
                }
                Some(Transfer { from, to: to?, size: Some(object.size), uploaded })
            });
            self.copy_all(transfers).await?;
        }
        let what = || format!("there are no objects in {}", escape(&from.to_string()));
        if found { Ok(()) } else { Err(Failure::new(Code::NotFound, what())) }
    }

    /// Follows symbolic links to files, but not to folders.
    async fn local_folder(&self, root: &Path, to: &Location) -> Result<(), Failure> {
        let (mut folders, mut transfers) = (vec![root.to_owned()], Vec::new());
        let is_deleted =
            |path: &Path| self.sync && !path.is_symlink() && matches!(path.try_exists(), Ok(false));
        while let Some(folder) = folders.pop() {
            let entries = fs::read_dir(&folder).and_then(|entries| {
                entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()
            });
            if entries.is_err() && folder != root && is_deleted(&folder) {
                continue;
            }
            let mut paths = entries.map_err(unusable(&folder))?;
            paths.sort();
            for path in paths {
                if path.is_dir() && !path.is_symlink() {
                    folders.push(path);
                    continue;
                }
                let size = fs::metadata(&path).ok().filter(|it| it.is_file()).map(|it| it.len());
                if size.is_none() && is_deleted(&path) {
                    continue;
                }
                let relative = path.strip_prefix(root).ok().and_then(Path::to_str);
                match (relative.and_then(|relative| child(to, relative)), Location::Local(path)) {
                    (None, from) => self.skip(&from, "its name is not UTF-8"),
                    (_, from) if size.is_none() => self.skip(&from, "it is not a regular file"),
                    (Some(to), from) => transfers.push(Transfer { from, to, size, uploaded: None }),
                }
            }
            if transfers.len() >= BATCH_FILES {
                self.copy_all(transfers.drain(..)).await?;
            }
        }
        self.copy_all(transfers.into_iter()).await
    }

    fn skip(&self, source: &Location, why: &str) {
        self.screen.note(&format!("skipped {}: {why}", escape(&source.to_string())));
        self.summary.borrow_mut().skipped += 1;
    }

    /// After a failure, the copies in progress finish and no new ones start.
    async fn copy_all(&self, transfers: impl Iterator<Item = Transfer>) -> Result<(), Failure> {
        let failure = &RefCell::new(None);
        let transfers = stream::iter(transfers.take_while(|_| failure.borrow().is_none()));
        let copy = |transfer| async move {
            if let Err(error) = self.copy(transfer).await {
                failure.borrow_mut().get_or_insert(error);
            }
        };
        let limit = if self.sync { PARALLEL_COMPARISONS } else { PARALLEL_COPIES };
        transfers.for_each_concurrent(limit, copy).await;
        failure.take().map_or(Ok(()), Err)
    }

    async fn copy(&self, transfer: Transfer) -> Result<(), Failure> {
        if !self.sync {
            return self.copy_with_time(&transfer, None).await;
        }
        // The source is in use, so a file may be deleted at any point.
        let Transfer { from, to, uploaded, .. } = &transfer;
        let Some(source) = version(from, *uploaded).await? else { return Ok(()) };
        let is_folder = matches!(to, Location::Local(path) if path.is_dir())
            && matches!(from, Location::Remote(marker) if marker.is_folder());
        let copy = if is_folder { None } else { version(to, None).await? };
        let is_unchanged = match copy.filter(|it| it.modified.is_some() && it.matches(&source)) {
            // Other services do not report ACLs with the object.
            Some(copy)
                if !copy.is_private && matches!(to, Location::Remote(it) if !it.is_outside()) =>
            {
                !self.acls.is_private(from, source.is_private).await?
            }
            copy => is_folder || copy.is_some(),
        };
        if is_unchanged {
            *self.summary.borrow_mut().unchanged.get_or_insert(0) += 1;
            return Ok(());
        }
        if let Some(left) = source.settles_in.filter(|_| !self.dry_run) {
            tokio::time::sleep(left).await;
        }
        match self.copy_with_time(&transfer, source.modified).await {
            Err(_) if matches!(version(from, None).await, Ok(None)) => Ok(()),
            result => result,
        }
    }

    async fn copy_with_time(
        &self,
        transfer: &Transfer,
        modified: Option<SystemTime>,
    ) -> Result<(), Failure> {
        let size = if self.dry_run {
            let (object, to) = (transfer.from.to_string(), Some(transfer.to.to_string()));
            self.summary.borrow_mut().plan(self.screen, Planned { object, to });
            transfer.size.unwrap_or_default()
        } else {
            let _slot = self.slots.acquire().await;
            Box::pin(self.transfer(transfer, modified)).await?
        };
        self.summary.borrow_mut().add(size);
        Ok(())
    }

    async fn transfer(
        &self,
        Transfer { from, to, size, .. }: &Transfer,
        modified: Option<SystemTime>,
    ) -> Result<u64, Failure> {
        let reader: Box<dyn Read + Send> = match (from, to) {
            (Location::Stream, _) => Box::new(io::stdin()),
            (Location::Local(path), _) => Box::new(File::open(path).map_err(unusable(path))?),
            // Some tools store a folder as an empty object.
            (Location::Remote(folder), Location::Local(path))
                if folder.is_folder() && *size == Some(0) =>
            {
                return fs::create_dir_all(path).map(|()| 0).map_err(unusable(path));
            }
            (Location::Remote(remote), _) => {
                let download = remote.client.get(&remote.key).await.map_err(remote.failed())?;
                let mut info = download.info.clone();
                if self.acls.is_private(from, info.is_private).await? {
                    info.attributes.insert("x-amz-acl".to_owned(), "private".into());
                }
                return self.write(to, info.attributes, info.size, modified, download).await;
            }
        };
        let guess = |name: &Location| mime_guess::from_path(name.to_string()).first_raw();
        let kind = guess(to).or_else(|| guess(from)).unwrap_or("application/octet-stream");
        let attributes = Attributes::from([("content-type".to_owned(), kind.into())]);
        self.write(to, attributes, *size, modified, ReaderSource::new(reader)).await
    }

    async fn write(
        &self,
        to: &Location,
        mut attributes: Attributes,
        size: Option<u64>,
        modified: Option<SystemTime>,
        source: impl Source,
    ) -> Result<u64, Failure> {
        let mut source = Counted(source, &self.moved);
        let (path, mut output) = match to {
            Location::Remote(remote) => {
                attributes.extend(modified.map(time_attribute));
                let upload = remote.client.upload(&remote.key, &attributes, size, source);
                return upload.await.map_err(remote.failed());
            }
            Location::Local(path) => (&**path, Output::create(path).map_err(unusable(path))?),
            Location::Stream => (Path::new("-"), Output::Stream(Box::new(io::stdout()))),
        };
        let broken = |error| Failure::new(Code::Unreachable, "the download failed").because(error);
        let mut total = 0;
        while let Some(chunk) = source.read().await.map_err(broken)? {
            match output.write(&chunk) {
                // The reader has seen enough, as with `| head`.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(total),
                result => result.map_err(unusable(path))?,
            }
            total += chunk.len() as u64;
        }
        output.finish(modified).map(|()| total).map_err(unusable(path))
    }
}

/// The location `relative` in a folder, unless that is unsafe.
fn child(folder: &Location, relative: &str) -> Option<Location> {
    match folder {
        Location::Stream => None,
        Location::Local(root) => path_below(root, relative).map(Location::Local),
        Location::Remote(remote) => {
            Some(Location::Remote(remote.with_key(remote.folder().key + relative)))
        }
    }
}

pub fn unusable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let code = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::DiskFull,
            _ => Code::Usage,
        };
        let what = format!("cannot access {}", escape(&path.to_string_lossy()));
        Failure::new(code, what).because(error)
    }
}
