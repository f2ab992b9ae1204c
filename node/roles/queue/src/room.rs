//! Whether there is room for more messages, in memory and on the disk.

use crate::broker::BrokerConfig;

/// Publishing waits when this part of the room is used, and is refused when all of it is.
const SOON: (u64, u64) = (3, 4);

/// Why publishing must wait, if it must, and whether it is refused.
pub(crate) fn why_blocked(config: &BrokerConfig, in_memory: usize) -> Option<(String, bool)> {
    let (memory, most) = (in_memory as u64, config.memory as u64);
    if memory > most / SOON.1 * SOON.0 {
        let why = format!(
            "queues that are not durable hold {} of {} MiB; consume from them or delete them",
            memory >> 20,
            most >> 20
        );
        return Some((why, memory > most));
    }
    // Where the disk cannot be asked, the store notices that it is full.
    let disk = rustix::fs::statvfs(&config.dir).ok()?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < config.keep_free {
        let why = format!(
            "the disk of the queues' leader has {} MiB left, and {} MiB are reserved; free some \
             disk space",
            free >> 20,
            config.keep_free >> 20
        );
        return Some((why, free < config.keep_free / SOON.1 * SOON.0));
    }
    None
}
