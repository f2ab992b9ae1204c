//! What roles offer each other without knowing each other.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rung_proto::{Code, Failure, InstanceId};

/// Says where an instance on this node takes requests now.
type Doors = Box<dyn Fn(InstanceId) -> Option<SocketAddr> + Send + Sync>;

/// Records that an instance on this node has responded to a request.
type NoteResponse = Box<dyn Fn(InstanceId, bool) + Send + Sync>;

/// Stops deliveries of jobs to a process.
type StopDeliveries = Box<dyn Fn(InstanceId) + Send + Sync>;

/// Serves a shared directory until the returned value is dropped.
type ServeDirectory =
    Box<dyn Fn(SharedDirectory) -> Result<Box<dyn Send + Sync>, Failure> + Send + Sync>;

/// A FUSE mount of one of an app's `[files] dirs`, which needs a server.
pub struct SharedDirectory {
    pub app: String,
    /// The key prefix of its files, such as `media/`.
    pub prefix: String,
    /// `/dev/fuse`, already mounted in the namespace of the app's process.
    pub device: OwnedFd,
    /// The owner of every file.
    pub uid: u32,
    pub gid: u32,
    /// An existing directory on the node's disk for files that are being written.
    pub scratch: PathBuf,
    /// Writes a line into the app's log. It may block.
    pub log: Arc<dyn Fn(String) + Send + Sync>,
}

/// The meeting place of roles on one node.
#[derive(Default)]
pub struct Offers {
    doors: OnceLock<Doors>,
    note_response: OnceLock<NoteResponse>,
    stop_deliveries: OnceLock<StopDeliveries>,
    serve_directory: OnceLock<ServeDirectory>,
    pub client_ports: crate::machine::client_ports::ClientPorts,
    pub(crate) service_ports: crate::handle::service_ports::ServicePorts,
}

impl Offers {
    /// Who runs instances says where they are; the first one who does is asked.
    pub fn say_where_instances_are(
        &self,
        doors: impl Fn(InstanceId) -> Option<SocketAddr> + Send + Sync + 'static,
    ) {
        let _ = self.doors.set(Box::new(doors));
    }

    /// Where an instance on this node takes requests now, if it does.
    pub fn instance_address(&self, id: InstanceId) -> Option<SocketAddr> {
        self.doors.get().and_then(|doors| doors(id))
    }

    /// Registers the receiver of [`Self::note_response`]. Only the first call counts.
    pub fn on_response(&self, note: impl Fn(InstanceId, bool) + Send + Sync + 'static) {
        let _ = self.note_response.set(Box::new(note));
    }

    /// Reports that an instance on this node has responded, or else is working on a request. Both
    /// excuse a slow health check.
    pub fn note_response(&self, id: InstanceId, has_responded: bool) {
        if let Some(note) = self.note_response.get() {
            note(id, has_responded);
        }
    }

    /// Registers how deliveries of jobs to a process are stopped. Only the first call counts.
    pub fn on_stop_deliveries(&self, stop: impl Fn(InstanceId) + Send + Sync + 'static) {
        let _ = self.stop_deliveries.set(Box::new(stop));
    }

    /// Delivers no new jobs to a process on this node, for as long as it is among the instances
    /// of this node's soft state. It keeps the jobs that it holds.
    pub fn stop_deliveries(&self, id: InstanceId) {
        if let Some(stop) = self.stop_deliveries.get() {
            stop(id);
        }
    }

    /// Registers the server of shared directories. Only the first call counts.
    pub fn on_serve_directory(
        &self,
        serve: impl Fn(SharedDirectory) -> Result<Box<dyn Send + Sync>, Failure> + Send + Sync + 'static,
    ) {
        let _ = self.serve_directory.set(Box::new(serve));
    }

    /// Serves a shared directory until the returned value is dropped. This call may block briefly,
    /// so it must not run on a core thread.
    pub fn serve_directory(
        &self,
        directory: SharedDirectory,
    ) -> Result<Box<dyn Send + Sync>, Failure> {
        match self.serve_directory.get() {
            Some(serve) => serve(directory),
            None => Err(Failure::new(Code::Precondition, "this node does not serve buckets yet")),
        }
    }
}
