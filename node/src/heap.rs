//! The actor that returns the node's unused memory to the system.

use std::sync::Arc;
use std::time::Duration;

use rung_heap::Trimmer;
use rung_host::Host;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that lags by more than this can be served from the disk.
const LOG_CACHE_AGE: Duration = Duration::from_secs(30);

pub fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("heap", move |cx| {
        cx.every(POLL_INTERVAL, || Message::Poll);
        cx.every(LOG_CACHE_AGE, || Message::AgeLogCache);
        HeapActor { host: Arc::clone(&host), trimmer: Trimmer::default() }
    })
}

enum Message {
    Poll,
    AgeLogCache,
}

struct HeapActor {
    host: Arc<Host>,
    trimmer: Trimmer,
}

impl Actor for HeapActor {
    type Message = Message;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        match message {
            Message::Poll if self.trimmer.is_due() => {
                let trimmer = self.trimmer;
                self.trimmer = tokio::task::spawn_blocking(move || trimmer.trim()).await?;
            }
            Message::Poll => {}
            Message::AgeLogCache => self.host.wal.age_cache(),
        }
        Ok(())
    }
}
