//! The restore path that archives and off-site backups share.

use rung_control_plane::state::staging::Layout;
use rung_postgres::{Cut, DataDirectory, Home, Problem, Replayed};
use rung_proto::{Code, Failure};
use rung_storage::Replacement;

use crate::copies::backup::{NOT_RESTORED, failed, local_primary, scratch_file};
use crate::member::handle::Replicas;
use crate::member::thread::on_own_thread;

/// The database that a restore replaces.
pub struct Destination {
    replicas: Replicas,
    database: String,
    /// Its primary, which must be on this node unless the switch is deferred.
    pub live: Option<Home>,
    replacement: Replacement,
}

enum Prepared {
    Physical(DataDirectory, Box<Replacement>),
    /// A dump was loaded, without these objects.
    Loaded(Vec<String>),
}

impl Destination {
    pub fn new(
        replicas: &Replicas,
        database: &str,
        replacement: Replacement,
    ) -> Result<Self, Failure> {
        let live = match local_primary(replicas, database) {
            Err(_) if replacement.is_deferred() => None,
            primary => Some(primary?.home),
        };
        Ok(Self { replicas: replicas.clone(), database: database.to_owned(), live, replacement })
    }

    /// Replaces the database with the result of `replay`, which may block. Returns what was skipped.
    pub async fn restore(
        self,
        replay: impl Future<Output = Result<Replayed, Failure>> + Send + 'static,
    ) -> Result<Vec<String>, Failure> {
        let Self { replicas, database, live, replacement } = self;
        let host = replicas.host.clone();
        // A new store takes the version of its backup, unless an upgrade has selected one.
        let record = replacement.live();
        let takes_version = record.postgres.major.is_none()
            && (replacement.is_deferred() || host.control.state().is_incomplete_restore(record));
        let has_citus = record.postgres.citus.is_some();
        let logins = crate::inspect::roles::logins(&host, &database);
        let prepared = on_own_thread(Box::pin(async move {
            let mut replayed = replay.await?;
            let is_deferred = replacement.is_deferred();
            let is_compatible = match &live {
                Some(live) => replayed.is_compatible_with(live).await.map_err(local_failure)?,
                None => true,
            };
            let mut revocations = String::new();
            if let Some(live) = &live {
                // Damage may be the reason for the restore.
                match crate::inspect::roles::revocations(&host, (live, &database), true).await {
                    Ok(script) => revocations = script,
                    Err(problem) => {
                        tracing::warn!(role = "db", %problem, "logins get the backup's privileges");
                    }
                }
            }
            if is_compatible || takes_version {
                replayed.succeed(live.as_ref(), &database).await.map_err(local_failure)?;
                replayed
                    .add_roles(live.as_ref(), &logins, &revocations)
                    .await
                    .map_err(local_failure)?;
                let data = replayed.finish().await.map_err(local_failure)?;
                return Ok(Prepared::Physical(data, Box::new(replacement)));
            }
            let Some(live) = live.filter(|_| !has_citus && !is_deferred) else {
                return Err(failed(NOT_RESTORED, "the backup has another version or locale")
                    .next("restore it under an unused name"));
            };
            let files = [scratch_file(&host, NOT_RESTORED)?, scratch_file(&host, NOT_RESTORED)?];
            replayed
                .load_into(&live, &database, files, &revocations)
                .await
                .map(Prepared::Loaded)
                .map_err(unusable)
        }));
        let prepared = prepared.await?;
        let (data, mut replacement) = match prepared {
            Prepared::Physical(data, replacement) => (data, replacement),
            Prepared::Loaded(skipped) => return Ok(skipped),
        };
        if has_citus {
            replacement.set_layout(Layout { shards: [0].into(), citus: None });
        }
        install(&replicas, *replacement, vec![data]).await.map(|()| Vec::new())
    }

    /// Replaces the database with the shards of a cut, in the order of their numbers.
    pub async fn restore_shards(
        self,
        cut: &Cut,
        shards: Vec<DataDirectory>,
    ) -> Result<(), Failure> {
        let mut replacement = self.replacement;
        let citus = Some(cut.citus.clone());
        replacement.set_layout(Layout { shards: cut.shards.keys().copied().collect(), citus });
        install(&self.replicas, replacement, shards).await
    }
}

async fn install(
    replicas: &Replicas,
    mut replacement: Replacement,
    shards: Vec<DataDirectory>,
) -> Result<(), Failure> {
    let groups = replacement.stage().await?.groups();
    if groups.len() != shards.len() {
        return Err(failed(NOT_RESTORED, "its shards do not match those of the backup"));
    }
    let bytes = shards.iter().map(|data| data.bytes).sum();
    for (group, data) in groups.into_iter().zip(shards) {
        let home = replicas.home(group);
        on_own_thread(async move { data.install(&home).await.map_err(local_failure) }).await?;
        replicas.mark_changed();
    }
    replacement.switch(bytes).await
}

/// A problem of this node, such as a missing package. It must not count as a damaged backup, which
/// a restore skips for good.
pub fn local_failure(problem: Problem) -> Failure {
    failed(NOT_RESTORED, problem).next("see `ctl logs db`, then try again")
}

pub fn unusable(problem: Problem) -> Failure {
    Failure::new(Code::ArchiveUnusable, NOT_RESTORED)
        .because(problem)
        .next("see `ctl logs db`, then try again")
}
