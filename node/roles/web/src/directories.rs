//! Shared directories (`[files] dirs`), on the node's side.
//!
//! The exec helper mounts them in the app's namespace, which the node never enters. It sends each
//! FUSE device over a socket, and touches no mount before the node has replied that it is served.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rung_bundle::Bucket;
use rung_isolation::directories::{MOUNT_TIMEOUT, MountSpec};
use rung_proto::{Failure, InstanceId};
use rung_runtime::TaskSet;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};

use crate::instance::InstanceSpec;
use crate::logs::{self, AppLog, LogLine, Source};
use crate::procfs;

/// Serves a shared directory until the returned value is dropped. It may block.
pub type ServeDirectory = Arc<dyn Fn(MountedDirectory) -> Result<Server, Failure> + Send + Sync>;

type Server = Box<dyn Send + Sync>;

/// A FUSE mount that needs a server.
pub struct MountedDirectory {
    pub app: String,
    /// The key prefix of its files.
    pub prefix: String,
    pub device: OwnedFd,
    /// The user and group of the app.
    pub owner: (u32, u32),
    /// A directory that only the node can access.
    pub scratch: PathBuf,
    /// Writes a line into the app's log. It may block.
    pub log: Arc<dyn Fn(String) + Send + Sync>,
}

/// Waits for the helper of one process.
pub(crate) struct Receiver {
    listener: UnixListener,
    spec: Arc<InstanceSpec>,
    owner: (u32, u32),
}

/// The servers of the processes on this node.
pub(crate) struct Directories {
    serve: ServeDirectory,
    scratch: PathBuf,
    /// Dropping an entry stops its servers.
    running: Mutex<BTreeMap<InstanceId, TaskSet>>,
}

impl Receiver {
    /// `None` if the process has no shared directories.
    pub fn listen(
        spec: &Arc<InstanceSpec>,
        user: Option<(u32, u32)>,
    ) -> io::Result<Option<(MountSpec, Self)>> {
        let dirs = spec.shared_directories().to_vec();
        if dirs.is_empty() {
            return Ok(None);
        }
        let socket = format!("rung-mounts-{}", procfs::unique_id());
        let address = SocketAddr::from_abstract_name(&socket)?;
        let listener = std::os::unix::net::UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let (listener, owner) = (UnixListener::from_std(listener)?, user.unwrap_or(own));
        Ok(Some((MountSpec { dirs, socket }, Self { listener, spec: Arc::clone(spec), owner })))
    }

    /// Any process can connect to an abstract address.
    async fn accept(&self, helper: u32) -> io::Result<UnixStream> {
        loop {
            let (stream, _) = self.listener.accept().await?;
            if stream.peer_cred()?.pid().map(i32::cast_unsigned) == Some(helper) {
                return Ok(stream);
            }
        }
    }

    /// Replies to each device with a line: empty, or why it is not served.
    async fn run(
        self,
        helper: u32,
        serve: ServeDirectory,
        scratch: PathBuf,
        log: Arc<AppLog>,
    ) -> io::Result<Vec<Server>> {
        let (mut stream, mut servers) = (self.accept(helper).await?, Vec::new());
        for dir in self.spec.shared_directories() {
            let (log, instance) = (Arc::clone(&log), self.spec.id);
            let directory = MountedDirectory {
                app: self.spec.app.clone(),
                prefix: Bucket::prefix_of(dir),
                device: stream.async_io(Interest::READABLE, || receive_device(&stream)).await?,
                owner: self.owner,
                scratch: scratch.clone(),
                log: Arc::new(move |text| {
                    let at_ms = logs::now_ms();
                    log.append(vec![LogLine { at_ms, instance, source: Source::Rung, text }]);
                }),
            };
            let serve = Arc::clone(&serve);
            let served = tokio::task::spawn_blocking(move || serve(directory)).await?;
            let problem = served.as_ref().err().map(|it| it.to_string().replace('\n', " "));
            servers.extend(served.ok());
            stream.write_all(format!("{}\n", problem.unwrap_or_default()).as_bytes()).await?;
        }
        Ok(servers)
    }
}

fn receive_device(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut control, mut byte) = (RecvAncillaryBuffer::new(&mut space), [0]);
    let data = &mut [IoSliceMut::new(&mut byte)];
    rustix::net::recvmsg(stream, data, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut devices) => devices.next(),
        _ => None,
    });
    device.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

impl Directories {
    pub fn new(serve: ServeDirectory, scratch: PathBuf) -> Self {
        Self { serve, scratch, running: Mutex::default() }
    }

    /// Serves what the process `helper` mounts, until [`Directories::stop`] or the instance's next
    /// process. The helper reports any failure in the app's log, and exits.
    pub fn start(&self, receiver: Receiver, helper: u32, log: Arc<AppLog>) {
        let (id, tasks) = (receiver.spec.id, TaskSet::new());
        let servers = receiver.run(helper, Arc::clone(&self.serve), self.scratch.clone(), log);
        tasks.spawn(async move {
            if let Ok(Ok(_servers)) = tokio::time::timeout(MOUNT_TIMEOUT, servers).await {
                std::future::pending::<()>().await;
            }
        });
        self.running.lock().insert(id, tasks);
    }

    /// Call it when the instance's processes have exited, which closes and uploads their files.
    pub fn stop(&self, id: InstanceId) {
        self.running.lock().remove(&id);
    }
}
