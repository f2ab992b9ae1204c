//! The restore path that archives and off-site backups share.

use rung_postgres::{DataDirectory, Home, Problem, Replayed};
use rung_proto::{Code, Failure};
use rung_storage::Replacement;

use crate::Replicas;
use crate::backup::{NOT_RESTORED, failed, local_primary, scratch_file};
use crate::thread::on_own_thread;

/// The database that a restore replaces. Its primary is on this node.
pub struct Destination {
    replicas: Replicas,
    database: String,
    pub live: Home,
    /// `None` until all nodes know staged stores.
    replacement: Option<Replacement>,
}

enum Prepared {
    Physical(DataDirectory, Box<Replacement>),
    /// A dump was loaded, without these objects.
    Loaded(Vec<String>),
}

impl Destination {
    pub fn new(replicas: &Replicas, database: &str) -> Result<Self, Failure> {
        let replacement = Replacement::new(&replicas.storage, database);
        let live = local_primary(replicas, database)?.home;
        Ok(Self { replicas: replicas.clone(), database: database.to_owned(), live, replacement })
    }

    /// Replaces the database with the result of `replay`, which may block. Returns what was skipped.
    pub async fn restore(
        self,
        replay: impl Future<Output = Result<Replayed, Failure>> + Send + 'static,
    ) -> Result<Vec<String>, Failure> {
        let Self { replicas, database, live, replacement } = self;
        let host = replicas.host.clone();
        // A database that was created for this restore takes the version of its backup.
        let is_placeholder = replacement.as_ref().map(Replacement::live).is_some_and(|store| {
            store.postgres.major.is_none() && host.control.state().is_incomplete_restore(store)
        });
        let prepared = on_own_thread(Box::pin(async move {
            let mut replayed = replay.await?;
            let is_compatible = replayed.is_compatible_with(&live).await.map_err(local_failure)?;
            if let Some(replacement) = replacement.filter(|_| is_compatible || is_placeholder) {
                replayed.succeed(&live, &database).await.map_err(local_failure)?;
                let data = replayed.finish().await.map_err(local_failure)?;
                return Ok(Prepared::Physical(data, Box::new(replacement)));
            }
            let files = [scratch_file(&host, NOT_RESTORED)?, scratch_file(&host, NOT_RESTORED)?];
            replayed
                .load_into(&live, &database, files)
                .await
                .map(Prepared::Loaded)
                .map_err(unusable)
        }));
        let prepared = prepared.await?;
        let (data, mut replacement) = match prepared {
            Prepared::Physical(data, replacement) => (data, replacement),
            Prepared::Loaded(skipped) => return Ok(skipped),
        };
        let group = replacement.stage().await?.groups().pop();
        let home = replicas.home(group.ok_or_else(|| failed(NOT_RESTORED, "it has no shard"))?);
        let bytes = data.bytes;
        on_own_thread(async move { data.install(&home).await.map_err(local_failure) }).await?;
        replicas.mark_changed();
        replacement.switch(bytes).await.map(|()| Vec::new())
    }
}

/// A problem of this node, such as a missing package. It must not count as a damaged backup, which
/// a restore skips for good.
fn local_failure(problem: Problem) -> Failure {
    failed(NOT_RESTORED, problem).next("see `ctl logs db`, then try again")
}

pub fn unusable(problem: Problem) -> Failure {
    Failure::new(Code::ArchiveUnusable, NOT_RESTORED)
        .because(problem)
        .next("see `ctl logs db`, then try again")
}
