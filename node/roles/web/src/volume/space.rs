//! Stops an app from writing, without file system quotas.
//!
//! Its processes restart with a file size limit of zero. They can still read and delete files.

use std::path::Path;

use rustix::process::Signal;

use crate::WebRole;
use crate::instance::off_thread;

/// The disk space that a volume takes. It blocks.
pub fn size(path: &Path) -> u64 {
    crate::disk::size(path)
}

impl WebRole {
    /// Blocks or allows the writes of all processes that use an app's volume.
    pub async fn block_writes(&self, app: &str, is_blocked: bool) {
        let mut mounters = self.shared.volumes.of(app).write_owned().await;
        if std::mem::replace(&mut mounters.is_write_blocked, is_blocked) == is_blocked {
            return;
        }
        // A run that is freeing the space may finish.
        let instances = self.status().borrow().clone();
        let ids =
            mounters.ids.iter().filter(|id| is_blocked || instances.iter().any(|it| it.id == **id));
        let families = Vec::from_iter(ids.filter_map(|id| self.shared.sessions.get(*id)));
        off_thread(move || families.iter().for_each(|family| family.signal(Signal::KILL))).await;
    }
}
