//! Directories for the servers that replay backups.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use rung_postgres::Home;
use tokio::task::spawn_blocking;

/// A canceled server may create files until it has exited.
const REMOVAL_ATTEMPTS: u32 = 5;
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

/// Gives each restore its own directory beside the replicas, where PostgreSQL's user can reach it.
#[derive(Clone)]
pub struct ScratchSpace(Arc<Shared>);

struct Shared {
    /// The names are short, because the path of a socket is limited.
    path: PathBuf,
    next: AtomicU64,
    cleaned: Once,
}

impl ScratchSpace {
    pub fn new(replicas: PathBuf) -> Self {
        let path = replicas.join("tmp");
        Self(Arc::new(Shared { path, next: AtomicU64::new(0), cleaned: Once::new() }))
    }

    /// Removes what an earlier process left. Only the first call has an effect. Blocks.
    pub fn remove_leftovers(&self) {
        self.0.cleaned.call_once(|| remove(&self.0.path));
    }

    /// Reserves a path. The directory does not exist yet.
    pub async fn allocate(&self) -> Scratch {
        let space = self.clone();
        // A panic has been logged, and leftovers only take up space.
        let _ = spawn_blocking(move || space.remove_leftovers()).await;
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        Scratch { home: Home::new(self.0.path.join(number.to_string())) }
    }
}

/// Dropping it removes the directory in the background.
pub struct Scratch {
    pub home: Home,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = self.home.path().to_owned();
        let thread = std::thread::Builder::new().name("postgres-scratch".into());
        if let Err(error) = thread.spawn(move || remove(&path)) {
            tracing::warn!(role = "db", %error, "a scratch directory was not removed");
        }
    }
}

fn remove(path: &Path) {
    for attempt in 1..=REMOVAL_ATTEMPTS {
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(_) if attempt < REMOVAL_ATTEMPTS => std::thread::sleep(REMOVAL_DELAY),
            Err(error) => {
                let path = path.display();
                tracing::warn!(role = "db", %path, %error, "a scratch directory was not removed");
            }
            Ok(()) => return,
        }
    }
}
