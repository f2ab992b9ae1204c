//! The actor that measures this node's volumes, and keeps them from filling its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use super::Volumes;
use super::directory::on_disk;

const MIB: u64 = 1 << 20;
/// A volume may grow by this much while the disk is within its reserve.
const MAX_GROWTH: u64 = 16 * MIB;
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The disk is polled often enough for an app that writes at this rate.
const BYTES_PER_MS: u64 = 4 * MIB;

#[derive(Clone, Copy)]
struct Disk {
    free: u64,
    reserve: u64,
}

impl Disk {
    fn new(free: u64, total: u64) -> Self {
        Self { free, reserve: (total / 20).clamp(256 * MIB, 1024 * MIB).min(total / 3) }
    }

    fn is_low(self) -> bool {
        self.free < self.reserve
    }

    /// Too full to wait for a measurement.
    fn is_critical(self) -> bool {
        self.free < self.reserve / 2
    }

    fn has_recovered(self) -> bool {
        self.free > self.reserve + self.reserve / 4
    }

    fn poll_interval(self) -> Duration {
        Duration::from_millis(
            (self.free.saturating_sub(self.reserve) / BYTES_PER_MS).clamp(20, 1000),
        )
    }
}

enum Message {
    Poll,
    /// Sizes by generation, and how long they took to measure.
    Measured(BTreeMap<u64, u64>, Duration),
}

struct Guard {
    volumes: Arc<Volumes>,
    poll: Timer,
    /// `None` during a measurement.
    next_measurement: Option<Instant>,
    /// The free space when the last measurement began.
    measured_free: u64,
    /// The last sizes from before the disk reached its reserve, by generation.
    baselines: BTreeMap<u64, u64>,
    /// The generations that have grown into the reserve.
    offenders: BTreeSet<u64>,
    blocked_apps: BTreeSet<String>,
}

pub(super) fn spec(volumes: Arc<Volumes>) -> ChildSpec {
    let create = move |cx: &Context<Message>| {
        cx.notify(Message::Poll);
        let mine = volumes.host.soft.mine();
        let blocked = || mine.volumes.iter().filter(|it| it.is_write_blocked);
        Guard {
            volumes: Arc::clone(&volumes),
            poll: cx.timer(|| Message::Poll),
            next_measurement: Some(Instant::now()),
            measured_free: 0,
            baselines: BTreeMap::new(),
            offenders: blocked().map(|it| it.generation).collect(),
            blocked_apps: blocked().map(|it| it.app.clone()).collect(),
        }
    };
    ChildSpec::actor("space", create).never_give_up()
}

impl Actor for Guard {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        let root = self.volumes.host.data.join("web").join("volumes");
        let stats = on_disk(root, |root| Ok(rustix::fs::statvfs(root)?)).await?;
        let disk = Disk::new(stats.f_bavail * stats.f_frsize, stats.f_blocks * stats.f_frsize);
        if let Message::Measured(sizes, took) = message {
            // Measuring takes at most 1% of the time.
            self.next_measurement = Some(Instant::now() + MEASURE_INTERVAL.max(took * 100));
            self.judge(&sizes, disk);
        }
        if disk.has_recovered() {
            self.offenders.clear();
        }
        self.enforce(disk).await;
        self.measure_if_due(disk, cx);
        self.poll.set(disk.poll_interval());
        Ok(())
    }
}

impl Guard {
    fn measure_if_due(&mut self, disk: Disk, cx: &Context<Message>) {
        let (mine, base) = (self.volumes.host.soft.mine(), self.volumes.host.data.join("web"));
        let complete = || mine.volumes.iter().filter(|it| it.is_complete);
        let is_urgent = complete().any(|it| it.bytes.is_none())
            || disk.is_low() && disk.free + MAX_GROWTH < self.measured_free;
        let started = Instant::now();
        if self.next_measurement.take_if(|due| is_urgent || *due <= started).is_none() {
            return;
        }
        self.measured_free = disk.free;
        let volumes = Vec::from_iter(complete().map(|it| (it.generation, it.app.clone())));
        let sizes = on_disk(base, move |base| {
            let size =
                |app, id| rung_web::volume::space::size(&rung_web::volume::path(base, app, id));
            Ok(volumes.iter().map(|(id, app)| (*id, size(app, *id))).collect())
        });
        cx.pipe(
            async move { Message::Measured(sizes.await.unwrap_or_default(), started.elapsed()) },
        );
    }

    fn judge(&mut self, sizes: &BTreeMap<u64, u64>, disk: Disk) {
        self.baselines.retain(|id, _| disk.is_low() && sizes.contains_key(id));
        let mine = self.volumes.host.soft.mine();
        for (&id, &bytes) in sizes {
            if bytes > *self.baselines.entry(id).or_insert(bytes) + MAX_GROWTH {
                self.offenders.insert(id);
            }
            if mine.volumes.iter().any(|it| it.generation == id && it.bytes != Some(bytes)) {
                self.volumes.report(id, |it| it.bytes = Some(bytes));
            }
        }
    }

    async fn enforce(&mut self, disk: Disk) {
        let (mine, mut blocked) = (self.volumes.host.soft.mine(), BTreeSet::new());
        for volume in &mine.volumes {
            let is_blocked = disk.is_critical()
                || self.offenders.contains(&volume.generation)
                || volume.is_write_blocked && disk.is_low();
            blocked.extend(is_blocked.then(|| volume.app.clone()));
            if is_blocked != volume.is_write_blocked {
                self.volumes.report(volume.generation, |it| it.is_write_blocked = is_blocked);
            }
        }
        for app in &blocked ^ &self.blocked_apps {
            let is_blocked = blocked.contains(&app);
            let writes = if is_blocked { "blocked" } else { "allowed" };
            tracing::warn!(app, free = disk.free, "restarting an app with its writes {writes}");
            self.volumes.web.block_writes(&app, is_blocked).await;
        }
        self.blocked_apps = blocked;
    }
}
