//! `flock`. A mount resolves conflicts among its own handles, and the bucket those between mounts.
//! All locks of a mount share one lease.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use fuser::Errno;
use parking_lot::Mutex;
use rung_bucket::{BucketError, FileId, LockChange};
use tokio::sync::Notify;

use crate::changes::Kind;
use crate::handle::Handle;
use crate::upload::Trigger;
use crate::volume::{Result, Volume, errno};

const MIN_POLL: Duration = Duration::from_millis(2);
const MAX_POLL: Duration = Duration::from_millis(100);
/// `LOCK_NB` polls for this long, because `close` returns before its lock is released.
const RELEASE_GRACE: Duration = Duration::from_millis(100);
/// A lock file guards other files, so a lost lock fences those too. The limit keeps a process that
/// never unlocks from blocking all uploads of its instance.
const OTHER_FILES_FENCE: Duration = Duration::from_secs(60);

struct Lock {
    handle: Handle,
    ino: u64,
    version: Option<u64>,
    is_exclusive: bool,
    /// False while it is being acquired or released.
    is_settled: bool,
    /// The lease under which the bucket has granted it.
    lease: Option<u64>,
}

#[derive(Default)]
struct Table {
    /// By token.
    locks: BTreeMap<u64, Lock>,
    last_token: u64,
    lease: Option<u64>,
    revoked_at: Option<Instant>,
    /// Whether the bucket may have locks that are not listed here.
    has_orphans: bool,
    /// The running `flock` requests, and whether a signal has interrupted them.
    requests: HashMap<u64, bool>,
}

#[derive(Default)]
pub(crate) struct Locks {
    table: Mutex<Table>,
    changed: Notify,
}

pub(crate) struct LockRequest {
    pub id: u64,
    pub ino: u64,
    pub handle: Handle,
    pub is_exclusive: bool,
    pub may_wait: bool,
}

enum Step {
    Done,
    /// The handle has a lock of the other type, or one that it has lost.
    Unlock,
    Wait,
    Acquire(u64),
}

impl Table {
    fn is_lost(&self, lock: &Lock) -> bool {
        lock.lease.is_some() && lock.lease != self.lease
    }

    fn next_step(&mut self, request: &LockRequest, version: Option<u64>) -> Result<Step> {
        let LockRequest { ino, handle, is_exclusive, .. } = *request;
        if let Some(own) = self.locks.values().find(|it| it.handle == handle) {
            return Ok(match own.is_exclusive == is_exclusive && !self.is_lost(own) {
                _ if !own.is_settled => Step::Wait,
                true => Step::Done,
                false => Step::Unlock,
            });
        }
        let conflicts = self.locks.values().filter(|it| {
            let is_same_file = it.ino == ino || version.is_some() && it.version == version;
            is_same_file && (it.is_exclusive || is_exclusive)
        });
        match conflicts.map(|it| it.is_settled).max() {
            Some(true) if !request.may_wait => Err(Errno::EAGAIN),
            Some(_) => Ok(Step::Wait),
            None => {
                self.last_token += 1;
                let new =
                    Lock { handle, ino, version, is_exclusive, is_settled: false, lease: None };
                self.locks.insert(self.last_token, new);
                Ok(Step::Acquire(self.last_token))
            }
        }
    }
}

impl Locks {
    /// Makes a request known to [`Locks::interrupt`], until [`Volume::lock_file`] returns.
    pub fn register(&self, request: u64) {
        self.table.lock().requests.insert(request, false);
    }

    pub fn interrupt(&self, request: u64) {
        self.table
            .lock()
            .requests
            .entry(request)
            .and_modify(|is_interrupted| *is_interrupted = true);
        self.changed.notify_waiters();
    }

    /// Returns the token for [`Volume::unlock`]. From now on, even `LOCK_NB` waits for the lock.
    pub fn begin_unlock(&self, handle: Handle) -> Option<u64> {
        let mut table = self.table.lock();
        let (token, own) = table.locks.iter_mut().find(|it| it.1.handle == handle)?;
        std::mem::take(&mut own.is_settled).then_some(*token)
    }

    /// The lease on which an upload depends. An append replaces nothing, so it depends only on the
    /// locks of its own file.
    pub fn fence(&self, version: u64, kind: Kind) -> std::result::Result<Option<u64>, BucketError> {
        let (table, mut lease) = (self.table.lock(), None);
        let is_recent = table.revoked_at.is_some_and(|at| at.elapsed() < OTHER_FILES_FENCE);
        for lock in table.locks.values() {
            let is_own = lock.version == Some(version);
            match table.is_lost(lock) {
                _ if !is_own && kind == Kind::Append => {}
                true if is_own || is_recent => return Err(BucketError::LeaseRevoked),
                true => {}
                false => lease = lease.or(lock.lease),
            }
        }
        Ok(lease)
    }

    fn remove(&self, token: u64, is_orphan: bool) {
        let mut table = self.table.lock();
        table.locks.remove(&token);
        table.has_orphans |= is_orphan;
        self.changed.notify_waiters();
    }
}

impl Volume {
    pub async fn lock_file(&self, request: LockRequest) -> Result<()> {
        let result = self.wait_for_lock(&request).await;
        self.locks.table.lock().requests.remove(&request.id);
        result
    }

    async fn wait_for_lock(&self, request: &LockRequest) -> Result<()> {
        let file = self.file_id(request.ino).await?;
        let (version, mut waited) = (file.as_ref().map(|it| it.version), Duration::ZERO);
        loop {
            let changed = self.locks.changed.notified();
            let step = self.locks.table.lock().next_step(request, version)?;
            match step {
                Step::Done => return Ok(()),
                Step::Unlock => self.unlock(self.locks.begin_unlock(request.handle)).await?,
                Step::Wait => {
                    self.check_interrupt(request)?;
                    changed.await;
                }
                Step::Acquire(token) => {
                    if self.try_lock(token, request, file.as_ref()).await? {
                        return Ok(());
                    }
                    if !request.may_wait && waited >= RELEASE_GRACE {
                        return Err(Errno::EAGAIN);
                    }
                    self.check_interrupt(request)?;
                    let pause = (waited / 4).clamp(MIN_POLL, MAX_POLL);
                    tokio::time::sleep(pause).await;
                    waited += pause;
                }
            }
        }
    }

    fn check_interrupt(&self, request: &LockRequest) -> Result<()> {
        let is_interrupted = self.locks.table.lock().requests.get(&request.id) == Some(&true);
        if is_interrupted && request.may_wait { Err(Errno::EINTR) } else { Ok(()) }
    }

    /// Settles or removes the lock. Returns `false` if another mount holds the file.
    async fn try_lock(
        &self,
        token: u64,
        request: &LockRequest,
        file: Option<&FileId>,
    ) -> Result<bool> {
        let granted = async {
            let Some(file) = file else { return Ok(true) };
            let known = self.locks.table.lock().lease;
            let lease = match known {
                Some(lease) => lease,
                None => {
                    let new = self.bucket.create_lease().await.map_err(errno)?;
                    *self.locks.table.lock().lease.get_or_insert(new)
                }
            };
            let (version, is_exclusive) = (file.version, request.is_exclusive);
            let acquire = LockChange::Acquire { token, version, is_exclusive };
            match self.change_locks(lease, acquire).await {
                Err(BucketError::Locked | BucketError::LeaseRevoked) => return Ok(false),
                changed => changed.map_err(errno)?,
            }
            self.locks.table.lock().locks.entry(token).and_modify(|it| it.lease = Some(lease));
            self.refresh(request.ino, file).await.map(|()| true)
        };
        let granted = granted.await;
        if granted == Ok(true) {
            self.locks.table.lock().locks.entry(token).and_modify(|it| it.is_settled = true);
            self.locks.changed.notify_waiters();
        } else {
            self.locks.remove(token, granted.is_err());
        }
        granted
    }

    /// Makes an open file show what the previous holder of its lock has written.
    async fn refresh(&self, ino: u64, file: &FileId) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let pending = self.inodes().get(ino)?.changes().map(|it| (it.kind, it.rejected));
        match pending {
            Some((_, Some(_))) => self.inodes().get(ino)?.revert(),
            Some((Kind::Rewrite, _)) => return Ok(()),
            Some(_) => return self.upload(ino, Trigger::Sync).await,
            None => {}
        }
        let _names = self.names.read().await;
        match self.bucket.open_file(file.clone()).await.map_err(errno)? {
            Some(opened) => {
                let is_same =
                    self.inodes().get(ino)?.metadata.etag.as_ref() == Some(&opened.0.etag);
                self.adopt(ino, opened, is_same);
            }
            None => self.inodes().lose(ino),
        }
        Ok(())
    }

    /// Uploads the file and releases the lock. If the upload fails, it is never repeated, because
    /// it would no longer be protected.
    pub async fn unlock(&self, token: Option<u64>) -> Result<()> {
        let describe = |it: &Lock| (it.ino, it.handle, it.is_exclusive, it.lease);
        let found = token.and_then(|token| self.locks.table.lock().locks.get(&token).map(describe));
        let Some((token, (ino, handle, is_exclusive, lease))) = token.zip(found) else {
            return Ok(());
        };
        let uploaded = async {
            let _lock = self.lock_inode(ino).await?;
            let (is_author, failure) =
                self.inodes().get(ino)?.changes().map_or((false, None), |it| {
                    let failure = it.has_failed.then(|| it.rejected.unwrap_or(Errno::EIO));
                    (it.authors.contains(&handle), failure)
                });
            // A process that waits for the lock may have truncated the file by opening it.
            if !is_author && (failure.is_some() || !is_exclusive || self.stat(ino)?.size == 0) {
                return Ok(());
            }
            let result = match failure {
                Some(error) => Err(error),
                None => self.upload(ino, Trigger::Sync).await,
            };
            if let Err(error) = result {
                self.inodes().get(ino)?.reject(error);
            }
            result
        };
        let uploaded = uploaded.await.and(self.take_error(ino, handle));
        let released = match lease {
            Some(lease) => self.change_locks(lease, LockChange::Release { token }).await,
            None => Ok(()),
        };
        self.locks.remove(token, released.is_err());
        uploaded
    }

    pub async fn renew_lease(&self) {
        let (lease, change) = {
            let mut table = self.locks.table.lock();
            let is_needed = std::mem::take(&mut table.has_orphans) || !table.locks.is_empty();
            let Some(lease) = table.lease.filter(|_| is_needed) else { return };
            let held = table.locks.keys().copied().collect();
            (lease, LockChange::Retain { held, through: table.last_token })
        };
        if self.change_locks(lease, change).await.is_err() {
            self.locks.table.lock().has_orphans = true;
        }
    }

    async fn change_locks(
        &self,
        lease: u64,
        change: LockChange,
    ) -> std::result::Result<(), BucketError> {
        let result = self.bucket.change_locks(lease, change).await;
        if result == Err(BucketError::LeaseRevoked) {
            let mut table = self.locks.table.lock();
            if table.lease.take_if(|current| *current == lease).is_some() {
                table.revoked_at = Some(Instant::now());
                let lost = table.locks.values().find(|it| it.lease == Some(lease)).map(|it| it.ino);
                drop(table);
                if let Some(ino) = lost {
                    let cause = BucketError::LeaseRevoked;
                    self.report_file(ino, format_args!("is no longer locked: {cause}"));
                }
            }
        }
        result
    }
}
