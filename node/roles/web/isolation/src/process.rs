//! Starting, signalling and remembering the processes of instances.
//!
//! Each instance is a session of its own, named by the id of its first process. They are
//! recorded in a file, so that what a killed node left running is ended by its next start.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_proto::InstanceId;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};

use crate::exec::{EXEC_ARGUMENT, ExecSpec};
use crate::family::Family;
use crate::procfs;
use crate::program::Program;

/// How long the helper may take to read what it is to become.
const HAND_OVER: Duration = Duration::from_secs(10);
/// How long a start waits for processes of before to be gone.
const REAP: Duration = Duration::from_secs(10);

struct Order {
    program: PathBuf,
    answer: oneshot::Sender<io::Result<Child>>,
}

/// A thread that starts processes. The signal that a child gets when its parent
/// dies is tied to the thread that made it, so that thread must live as long as
/// the role does; a worker thread of a runtime need not.
#[derive(Debug)]
pub(crate) struct Spawner {
    orders: mpsc::Sender<Order>,
}

impl Spawner {
    /// Needs a tokio runtime with I/O enabled.
    pub fn start() -> io::Result<Self> {
        let (orders, mut inbox) = mpsc::channel::<Order>(64);
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new().name("web-spawner".into()).spawn(move || {
            let _entered = runtime.enter();
            while let Some(order) = inbox.blocking_recv() {
                let mut command = Command::new(&order.program);
                command
                    .arg(EXEC_ARGUMENT)
                    .env_clear()
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .stderr(Stdio::piped())
                    .kill_on_drop(true);
                let _ = order.answer.send(command.spawn());
            }
        })?;
        Ok(Self { orders })
    }

    /// Starts the helper and tells it what to become.
    pub async fn launch(&self, program: &Path, spec: &ExecSpec) -> io::Result<Child> {
        let (answer, answered) = oneshot::channel();
        let order = Order { program: program.to_owned(), answer };
        let ended = || io::Error::other("the thread that starts processes has exited");
        self.orders.send(order).await.map_err(|_| ended())?;
        let mut child = answered.await.map_err(|_| ended())??;
        let mut bytes = serde_json::to_vec(spec).map_err(io::Error::other)?;
        bytes.push(b'\n');
        let mut stdin = child.stdin.take().ok_or_else(|| io::Error::other("no standard input"))?;
        let handed_over = tokio::time::timeout(HAND_OVER, stdin.write_all(&bytes)).await;
        child.stdin = matches!(spec.program, Some(Program::Console(_))).then_some(stdin);
        match handed_over {
            Ok(Ok(())) => Ok(child),
            // It ended early and says why in its log; its exit is noticed soon.
            Ok(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(child),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(io::Error::other("the exec helper did not read its configuration")),
        }
    }
}

#[derive(Serialize, Deserialize, Default, Debug)]
struct Record {
    boot: String,
    sessions: BTreeMap<u64, Family>,
}

/// The file that lists what runs.
#[derive(Debug)]
pub struct SessionFile {
    path: PathBuf,
    record: Mutex<Record>,
}

impl SessionFile {
    /// Reads the file of the node's life before, ends what still runs of it, and
    /// starts an empty one. Blocks for up to 10 seconds.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        end_recorded(&path)?;
        let record = Record { boot: procfs::boot_id(), sessions: BTreeMap::new() };
        let file = Self { path, record: Mutex::new(record) };
        file.change(|_| {})?;
        Ok(file)
    }

    pub fn add(&self, id: InstanceId, family: Family) -> io::Result<()> {
        self.change(|sessions| {
            sessions.insert(id.0, family);
        })
    }

    pub fn remove(&self, id: InstanceId) {
        let removed = self.change(|sessions| {
            sessions.remove(&id.0);
        });
        if let Err(error) = removed {
            tracing::warn!(%error, "the list of sessions could not be written");
        }
    }

    /// The processes that were last started for an instance.
    pub fn get(&self, id: InstanceId) -> Option<Family> {
        self.record.lock().sessions.get(&id.0).cloned()
    }

    /// Ends the processes of one instance, or of all.
    pub fn kill(&self, id: Option<InstanceId>) {
        let families: Vec<Family> = {
            let record = self.record.lock();
            let wanted = record.sessions.iter().filter(|(of, _)| id.is_none_or(|id| id.0 == **of));
            wanted.map(|(_, family)| family.clone()).collect()
        };
        families.iter().for_each(|family| family.signal(Signal::KILL));
    }

    fn change(&self, edit: impl FnOnce(&mut BTreeMap<u64, Family>)) -> io::Result<()> {
        let mut record = self.record.lock();
        edit(&mut record.sessions);
        let bytes = serde_json::to_vec(&*record).map_err(io::Error::other)?;
        // Not synced: after a loss of power there are no processes either.
        let temporary = self.path.with_extension("tmp");
        fs::write(&temporary, bytes)?;
        fs::rename(&temporary, &self.path)
    }
}

/// Ends what a former life of the node left running, by its list. Writes nothing.
pub fn end_recorded(path: &Path) -> io::Result<()> {
    let before: Record = match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "the list of sessions is unreadable");
            Record::default()
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
        Err(error) => return Err(error),
    };
    if before.boot != procfs::boot_id() {
        return Ok(());
    }
    let deadline = Instant::now() + REAP;
    for family in before.sessions.values() {
        while family.end() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}
