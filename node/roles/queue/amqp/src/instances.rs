//! Which jobs the processes of apps have in hand, so that none is ended with one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use rung_proto::InstanceId;
use tokio::sync::watch;

/// A process, over all its connections to this node.
#[derive(Debug, Default)]
struct Instance {
    jobs: watch::Sender<usize>,
    is_on_hold: watch::Sender<bool>,
}

/// All processes that are connected, or on hold.
#[derive(Debug, Default)]
pub struct Instances(Mutex<HashMap<InstanceId, Arc<Instance>>>);

impl Instances {
    fn get(&self, id: InstanceId) -> Arc<Instance> {
        self.0.lock().entry(id).or_default().clone()
    }

    /// Whether new jobs go to a process. When this returns, none does that is not
    /// counted.
    pub fn hold(&self, id: InstanceId, is_on_hold: bool) {
        let instance = self.get(id);
        instance.is_on_hold.send_replace(is_on_hold);
        // Whoever took a job before has counted it when this gets the lock.
        instance.jobs.send_modify(|_| {});
        drop(instance);
        self.tidy();
    }

    pub fn jobs(&self, id: InstanceId) -> watch::Receiver<usize> {
        self.get(id).jobs.subscribe()
    }

    pub fn all(&self) -> BTreeMap<InstanceId, usize> {
        self.0.lock().iter().map(|(id, instance)| (*id, *instance.jobs.borrow())).collect()
    }

    /// The hands of a new connection.
    pub fn hands(&self, id: InstanceId) -> Hands {
        self.tidy();
        Hands { instance: self.get(id), jobs: 0 }
    }

    /// Forgets who has gone and is asked about by nobody.
    fn tidy(&self) {
        self.0.lock().retain(|_, instance| {
            Arc::strong_count(instance) > 1
                || *instance.is_on_hold.borrow()
                || instance.jobs.receiver_count() > 0
        });
    }
}

/// What one connection of a process holds. Dropped, it holds nothing.
#[derive(Debug)]
pub struct Hands {
    instance: Arc<Instance>,
    jobs: usize,
}

impl Hands {
    /// Takes a job, unless the process is on hold.
    pub fn take(&mut self) -> bool {
        let Instance { jobs, is_on_hold } = &*self.instance;
        let is_taken = jobs.send_if_modified(|jobs| {
            let may = !*is_on_hold.borrow();
            *jobs += usize::from(may);
            may
        });
        self.jobs += usize::from(is_taken);
        is_taken
    }

    /// Whether the process has an unacknowledged job on any of its connections.
    pub fn process_has_jobs(&self) -> bool {
        *self.instance.jobs.borrow() > 0
    }

    /// So many jobs are out of its hands.
    pub fn release(&mut self, count: usize) {
        if count > 0 {
            self.jobs -= count;
            self.instance.jobs.send_modify(|jobs| *jobs -= count);
        }
    }

    /// Tells when the process is put on hold, or is no longer.
    pub fn on_hold(&self) -> watch::Receiver<bool> {
        self.instance.is_on_hold.subscribe()
    }
}

impl Drop for Hands {
    fn drop(&mut self) {
        self.release(self.jobs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_on_hold_takes_nothing_and_what_it_has_is_counted() {
        let instances = Instances::default();
        let id = InstanceId(7);
        let (mut one, mut other) = (instances.hands(id), instances.hands(id));
        assert!(one.take() && one.take() && other.take());
        instances.hold(id, true);
        assert!(!one.take());
        assert_eq!(instances.all(), BTreeMap::from([(id, 3)]));
        one.release(1);
        drop(other);
        assert_eq!(*instances.jobs(id).borrow(), 1);
        drop(one);
        assert_eq!(*instances.jobs(id).borrow(), 0);
        instances.hold(id, false);
        assert!(instances.all().is_empty());
    }
}
