//! The variables and passwords of apps, cached on disk so that processes can start while no voter
//! is reachable. Only the node's user can read the files.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rung_proto::encoding;
use tokio::sync::Mutex;

use crate::cluster::protocol::EnvAnswer;
use crate::machine::data_dir::DataDir;

const DIRECTORY: &str = "secrets/env";

pub(super) struct SecretCache {
    data: Arc<DataDir>,
    /// Held during a write, so that the files and the map agree.
    apps: Mutex<BTreeMap<String, EnvAnswer>>,
}

impl SecretCache {
    /// Reads what earlier runs cached. A damaged file is ignored, and fetched again when needed.
    pub fn load(data: &Arc<DataDir>) -> Self {
        let files = std::fs::read_dir(data.join(DIRECTORY)).into_iter().flatten().flatten();
        let apps = files.filter_map(|file| read(&file.path())).collect();
        Self { data: Arc::clone(data), apps: Mutex::new(apps) }
    }

    pub async fn get(&self, app: &str) -> Option<EnvAnswer> {
        self.apps.lock().await.get(app).cloned()
    }

    pub async fn insert(&self, app: &str, secrets: &EnvAnswer) {
        let mut apps = self.apps.lock().await;
        let (data, name) = (Arc::clone(&self.data), format!("{DIRECTORY}/{app}"));
        let bytes = encoding::encode(secrets);
        let write = tokio::task::spawn_blocking(move || data.write_private(&name, &bytes));
        if let Ok(Err(failure)) = write.await {
            tracing::warn!(%failure, app, "the variables could not be cached on disk");
        }
        apps.insert(app.to_owned(), secrets.clone());
    }
}

fn read(path: &Path) -> Option<(String, EnvAnswer)> {
    let app = path.file_name()?.to_str()?.to_owned();
    Some((app, encoding::decode(&std::fs::read(path).ok()?).ok()?))
}
