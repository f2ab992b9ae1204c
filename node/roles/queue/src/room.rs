//! Whether there is space for more messages, in memory and on the disk.

use rung_shard::FileUsage;

use crate::broker::BrokerConfig;

/// A large backlog leaves this fraction of the disk to the other stores, on top of `keep_free`.
const RESERVE_DIVISOR: u64 = 10;

/// Why publishers are blocked, if they are, and whether messages that still arrive are refused.
pub(crate) fn why_blocked(
    config: &BrokerConfig,
    in_memory: usize,
    file: FileUsage,
) -> Option<(String, bool)> {
    let memory = (in_memory > config.memory).then(|| {
        let why = format!(
            "queues that are not durable hold {} of {} MiB; consume from them or delete them",
            in_memory >> 20,
            config.memory >> 20
        );
        (why, in_memory - config.memory > config.memory / 4)
    });
    // If the disk cannot be measured, the store notices that it is full.
    let disk = rustix::fs::statvfs(&config.dir).ok().and_then(|disk| {
        let [total, free] =
            [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
        disk_alarm(config.keep_free, total, free, file)
    });
    disk.into_iter().chain(memory).max_by_key(|(_, is_refused)| *is_refused)
}

fn disk_alarm(keep_free: u64, total: u64, free: u64, file: FileUsage) -> Option<(String, bool)> {
    // Blocking a short queue would save the other stores nothing.
    let reserve = keep_free.saturating_add(file.used.min(total / RESERVE_DIVISOR));
    // Jobs reuse free pages, but the Raft log cannot.
    let available = if free < keep_free / 4 { free } else { free.saturating_add(file.free) };
    (available < reserve).then(|| {
        let why = format!(
            "the disk of the queues' leader has {} MiB left, and {} MiB are reserved; consume jobs \
             or free some disk space",
            available >> 20,
            reserve >> 20
        );
        (why, available < keep_free / 4 * 3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a disk of 100,000 MiB: `None` if messages are accepted, or whether they are refused.
    fn alarm(disk_free: u64, backlog: u64, free_pages: u64) -> Option<bool> {
        let file = FileUsage { used: backlog << 20, free: free_pages << 20 };
        disk_alarm(512 << 20, 100_000 << 20, disk_free << 20, file).map(|it| it.1)
    }

    #[test]
    fn only_a_backlog_must_leave_a_share_of_the_disk() {
        assert_eq!(alarm(11_000, 80_000, 0), None);
        assert_eq!(alarm(10_000, 80_000, 0), Some(false));
        assert_eq!(alarm(600, 1, 0), None);
        assert_eq!(alarm(500, 1, 0), Some(false));
        assert_eq!(alarm(300, 1, 0), Some(true));
    }

    #[test]
    fn free_pages_count_while_the_log_has_space() {
        assert_eq!(alarm(300, 1, 80_000), None);
        assert_eq!(alarm(100, 1, 80_000), Some(true));
    }
}
