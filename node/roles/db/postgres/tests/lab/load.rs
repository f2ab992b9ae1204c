//! Clients that write, and remember what they were told.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{Lab, PATIENCE, Shared, connect};

/// What clients were told of the rows that they wrote.
#[derive(Default)]
pub struct Told {
    pub done: BTreeSet<(i32, i32)>,
    pub unknown: BTreeSet<(i32, i32)>,
}

/// Clients that write.
pub struct Load {
    done: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Told>>,
}

impl Load {
    pub fn start(lab: &Lab, clients: i32) -> Self {
        let (done, is_over) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let client = |client| {
            let (shared, done, is_over) =
                (Arc::clone(&lab.shared), Arc::clone(&done), Arc::clone(&is_over));
            tokio::spawn(async move { write(&shared, client, &done, &is_over).await })
        };
        let clients = (0..clients).map(client).collect();
        Self { done, is_over, clients }
    }

    /// Waits for so many acknowledged rows.
    pub async fn go_on_for(&self, rows: u64) {
        let (begun, until) = (self.done.load(Ordering::Relaxed), Instant::now() + PATIENCE);
        while self.done.load(Ordering::Relaxed) < begun + rows {
            assert!(Instant::now() < until, "nothing is acknowledged");
            sleep(Duration::from_millis(2)).await;
        }
    }

    pub async fn stop(self) -> Told {
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = Told::default();
        for client in self.clients {
            let told = client.await.unwrap();
            all.done.extend(told.done);
            all.unknown.extend(told.unknown);
        }
        all
    }
}

async fn write(shared: &Shared, client: i32, done: &AtomicU64, is_over: &AtomicBool) -> Told {
    let (mut told, mut connection) = (Told::default(), None);
    for n in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let session = match connection.take() {
            Some(session) => session,
            None => match connect(shared).await {
                Ok(session) => session,
                Err(_) => {
                    sleep(Duration::from_millis(5)).await;
                    continue;
                }
            },
        };
        let statement = format!("INSERT INTO t VALUES ({client}, {n})");
        let written = timeout(Duration::from_secs(5), session.batch_execute(&statement)).await;
        if let Ok(Ok(())) = written {
            told.done.insert((client, n));
            done.fetch_add(1, Ordering::Relaxed);
            connection = Some(session);
        } else {
            // Whatever it is, the next row is another one.
            told.unknown.insert((client, n));
        }
    }
    told
}
