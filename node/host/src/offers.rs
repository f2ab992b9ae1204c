//! What roles offer each other without knowing each other.

use std::net::SocketAddr;
use std::sync::OnceLock;

use rung_proto::InstanceId;

/// Says where an instance on this node takes requests now.
type Doors = Box<dyn Fn(InstanceId) -> Option<SocketAddr> + Send + Sync>;

/// Stops deliveries of jobs to a process.
type StopDeliveries = Box<dyn Fn(InstanceId) + Send + Sync>;

/// The meeting place of roles on one node.
#[derive(Default)]
pub struct Offers {
    doors: OnceLock<Doors>,
    stop_deliveries: OnceLock<StopDeliveries>,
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
}
