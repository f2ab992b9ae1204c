//! What many visitors look at, kept for a while in the cache of `$CACHE_URL`.
//!
//! The site works without one: whatever goes wrong with it, the database is asked.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, Client, RedisError};

/// An answer that takes longer is not worth waiting for.
const PATIENCE: Duration = Duration::from_millis(500);

pub struct Cache {
    client: Client,
    /// One for all visitors, while it works.
    connection: RefCell<Option<MultiplexedConnection>>,
    /// How often this process has asked for something, and how often it was there.
    pub asked: Cell<u64>,
    pub found: Cell<u64>,
}

impl Cache {
    /// # Errors
    /// The URL is none.
    pub fn new(url: &str) -> Result<Self, String> {
        let client = Client::open(url).map_err(|error| format!("CACHE_URL: {error}"))?;
        Ok(Self {
            client,
            connection: RefCell::default(),
            asked: Cell::new(0),
            found: Cell::new(0),
        })
    }

    /// Does something by the connection. A connection that was lost is made once more.
    async fn with<T>(
        &self,
        work: impl AsyncFn(MultiplexedConnection) -> Result<T, RedisError>,
    ) -> Option<T> {
        for _ in 0..2 {
            let known = self.connection.borrow().clone();
            let connection = match known {
                Some(connection) => connection,
                None => {
                    let opening = self.client.get_multiplexed_async_connection();
                    let opened = tokio::time::timeout(PATIENCE, opening).await.ok()?.ok()?;
                    *self.connection.borrow_mut() = Some(opened.clone());
                    opened
                }
            };
            if let Ok(Ok(done)) = tokio::time::timeout(PATIENCE, work(connection)).await {
                return Some(done);
            }
            self.connection.borrow_mut().take();
        }
        None
    }

    pub async fn get(&self, key: &str) -> Option<Vec<u8>> {
        let value = self.with(async |mut it| it.get(key).await).await.flatten();
        self.asked.update(|count| count + 1);
        self.found.update(|count| count + u64::from(value.is_some()));
        value
    }

    pub async fn set(&self, key: &str, value: &[u8], kept: Duration) {
        self.with(async |mut it| it.set_ex::<_, _, ()>(key, value, kept.as_secs()).await).await;
    }

    pub async fn forget(&self, key: &str) {
        self.with(async |mut it| it.del::<_, ()>(key).await).await;
    }
}
