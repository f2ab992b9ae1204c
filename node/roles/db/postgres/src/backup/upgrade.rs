//! The steps of a major version upgrade that concern servers: checks, the fence and the copy.
//!
//! The copy is a dump that the app's role loads in one transaction, as in a restore. Every function
//! blocks on file operations, and may be canceled and repeated.

mod checksum;
mod fence;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use rung_proto::NodeId;

use crate::Problem;
use crate::backup::dump::{DumpRoles, Loaded, program, restore_with};
use crate::failover::gate::Gate;
use crate::server::cluster::Cluster;
use crate::server::home::Home;
use crate::server::install::has_extension;
use crate::server::process::run;
use crate::server::roles;
use crate::server::sql::{Admin, quoted};

pub use fence::{FenceToken, fence, unfence};

/// The new data directory, the dump, and the SQL script or the WAL each take about this share.
const SPACE_FACTOR: u64 = 3;
/// For an empty server, and for the other databases on the disk.
const RESERVED_BYTES: u64 = 512 << 20;
/// The note with the checksum of the contents after the copy.
const CHECKSUM: &str = "checksum";
/// The note with the system identifier of the database's first version.
const LINEAGE: &str = "lineage";
const RESTORE: &str = "restore";

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("it lacks the extensions {}", .0.join(", "))]
    MissingExtensions(Vec<String>),
    #[error("it needs {} MiB of free disk space, and has {} MiB", .needed >> 20, .free >> 20)]
    NoSpace { needed: u64, free: u64 },
    /// The new version cannot load the dump, or only a part of it.
    #[error("{0}")]
    Rejected(Problem),
    #[error("its contents differ from what the upgrade loaded")]
    Changed,
    /// A failover or a restart may be the cause.
    #[error(transparent)]
    Server(#[from] Problem),
}

/// The way to the primary of the old version.
pub struct Source {
    /// The directory of its socket.
    pub(crate) sockets: PathBuf,
    _gate: Option<Gate>,
}

impl Source {
    /// The primary is this node's replica.
    pub fn local(home: &Home) -> Self {
        Self { sockets: home.run(), _gate: None }
    }

    /// The primary of a term on another node, relayed through a socket in `scratch`.
    ///
    /// # Errors
    /// When the socket cannot be created.
    pub fn remote(
        scratch: &Home,
        cluster: Arc<dyn Cluster>,
        node: NodeId,
        term: u64,
    ) -> Result<Self, Problem> {
        let gate = Gate::new(scratch.listen()?, cluster);
        gate.open(term, node);
        Ok(Self { sockets: scratch.link(), _gate: Some(gate) })
    }

    /// Sessions are short, because `idle_session_timeout` would end one during the dump.
    pub(crate) async fn admin(&self) -> Result<Admin, Problem> {
        Admin::at(&self.sockets).await
    }
}

/// Checks that this machine can hold the database on another major version. `scratch` is created
/// on the disk of the replicas.
///
/// # Errors
/// When an extension or disk space is missing, or the source does not respond.
pub async fn check(
    source: &Source,
    database: &str,
    major: u32,
    scratch: &Home,
) -> Result<(), UpgradeError> {
    let admin = Admin::in_database(&source.sockets, database).await?;
    let extensions = admin.rows("SELECT extname FROM pg_extension ORDER BY 1").await?.concat();
    let mut missing = extensions.clone();
    missing.retain(|name| !has_extension(major, name));
    missing.extend(crate::server::extensions::missing_module(major, &extensions));
    if !missing.is_empty() {
        return Err(UpgradeError::MissingExtensions(missing));
    }
    check_space(admin.value("SELECT pg_database_size(current_database())").await?, scratch)
}

/// Checks that the disk of `scratch` can hold a copy of a database of this size.
///
/// # Errors
/// When it cannot.
pub fn check_space(bytes: u64, scratch: &Home) -> Result<(), UpgradeError> {
    scratch.prepare()?;
    let needed = bytes.saturating_mul(SPACE_FACTOR).saturating_add(RESERVED_BYTES);
    match scratch.free_disk() {
        free if free < needed => Err(UpgradeError::NoSpace { needed, free }),
        _ => Ok(()),
    }
}

/// A copy into the primary of the new version.
pub struct Transfer<'a> {
    pub source: &'a Source,
    pub target: &'a Home,
    pub database: &'a str,
    /// Two empty scratch files.
    pub files: [File; 2],
}

impl Transfer<'_> {
    /// Loads the schema and rolls it back.
    ///
    /// # Errors
    /// When the new version rejects it.
    pub async fn test_schema(self) -> Result<(), UpgradeError> {
        let defaults = self.dump(&["--schema-only"]).await?;
        self.load(&format!("{defaults}ROLLBACK;\n")).await
    }

    /// Copies a fenced database, gathers statistics, and records a checksum of the result.
    ///
    /// # Errors
    /// When the new version rejects it, the source is not fenced, or a later step has begun.
    pub async fn copy(self, token: FenceToken) -> Result<(), UpgradeError> {
        let (source, target, database) = (self.source, self.target, self.database);
        fence::confirm_fenced(&source.admin().await?).await?;
        let defaults = self.dump(&[]).await?;
        // A deposed primary may show commits that were never acknowledged.
        fence::confirm_fenced(&source.admin().await?).await?;
        let lineage = source.admin().await?.lineage().await?;
        unfence(target, database, token).await?;
        let guard = fence::guard(database, token);
        self.load(&format!("SET client_min_messages = error; ANALYZE;\n{defaults}{guard}")).await?;
        let checksum = checksum::of(target, database).await?;
        let admin = Admin::connect(target).await?;
        // This commit waits for a majority, which then also has the data.
        Ok(admin.put_notes(&[(LINEAGE, &lineage), (CHECKSUM, &checksum)]).await?)
    }

    /// Writes the dump, and returns the script for what a dump omits.
    async fn dump(&self, options: &[&str]) -> Result<String, Problem> {
        self.source.admin().await?.refuse_if_truncated().await?;
        let file = self.files[0].try_clone().map_err(|error| Problem::io("a file", error))?;
        let mut dump = program(self.target, "pg_dump", &self.source.sockets)?;
        dump.args(["--no-publications", "--no-subscriptions", "--quote-all-identifiers"]);
        dump.args(["-d", self.database]).env("PGCONNECT_TIMEOUT", "20");
        dump.args(["-Fc", "-Z1"]).args(options).stdout(file);
        run(dump).await?;
        self.source.admin().await?.omitted_by_dumps(self.database).await
    }

    async fn load(self, epilogue: &str) -> Result<(), UpgradeError> {
        let all = self.source.admin().await?.roles().await?;
        roles::provide(self.target, self.database, &all).await.map_err(Problem::from)?;
        let [dump, script] = self.files;
        match restore_with(self.target, self.database, dump, &script, DumpRoles::Existing, epilogue)
            .await
        {
            Ok(Loaded { skipped, warnings, .. }) if skipped.is_empty() => {
                for warning in warnings {
                    tracing::warn!(role = "db", database = self.database, "{warning}");
                }
                Ok(())
            }
            Ok(Loaded { skipped, .. }) => Err(UpgradeError::Rejected(Problem::Refused(format!(
                "the restore skipped: {}",
                skipped.join("; ")
            )))),
            Err(problem) => Err(match problem.script_error() {
                Some(log) => UpgradeError::Rejected(Problem::Sql(log.to_owned())),
                None => UpgradeError::Server(problem),
            }),
        }
    }
}

/// Checks on the primary that nothing was written since [`Transfer::copy`].
///
/// # Errors
/// When something was, or the server does not respond.
pub async fn verify_unchanged(home: &Home, database: &str) -> Result<(), UpgradeError> {
    let loaded = Admin::connect(home).await?.note(CHECKSUM).await?;
    let current = checksum::of(home, database).await?;
    // Another primary may have acknowledged writes that this one lacks.
    Admin::connect(home).await?.confirm_primary().await?;
    if loaded == Some(current) { Ok(()) } else { Err(UpgradeError::Changed) }
}

impl Admin {
    /// Identifies the database across upgrades, each of which changes the system identifier.
    pub(crate) async fn lineage(&self) -> Result<String, Problem> {
        match self.note(LINEAGE).await? {
            Some(lineage) => Ok(lineage),
            None => self.system().await,
        }
    }

    /// Identifies the restore that began this server's WAL history, if one did.
    pub(crate) async fn restore_id(&self) -> Result<Option<String>, Problem> {
        self.note(RESTORE).await
    }

    /// Makes a restored server the successor of `live`. It continues the same archive in a new log.
    pub(crate) async fn succeed(&self, live: &Admin) -> Result<(), Problem> {
        let (lineage, checksum) = (live.lineage().await?, live.note(CHECKSUM).await?);
        let id: String = self.value("SELECT gen_random_uuid()").await?;
        let mut notes = vec![(LINEAGE, lineage.as_str()), (RESTORE, id.as_str())];
        notes.extend(checksum.as_deref().map(|checksum| (CHECKSUM, checksum)));
        self.ask("DROP TABLE IF EXISTS rung_upgrade").await?;
        self.put_notes(&notes).await
    }

    /// Notes are in the node's own database, which is replicated and which apps cannot open.
    pub(super) async fn note(&self, name: &str) -> Result<Option<String>, Problem> {
        if self.ask("SELECT to_regclass('rung_upgrade')").await?.is_none() {
            return Ok(None);
        }
        self.ask(&format!("SELECT value FROM rung_upgrade WHERE name = '{name}'")).await
    }

    pub(super) async fn put_notes(&self, notes: &[(&str, &str)]) -> Result<(), Problem> {
        let row = |(name, value): &(&str, &str)| format!("('{name}', {})", quoted(value, '\''));
        let rows: Vec<String> = notes.iter().map(row).collect();
        let put = format!(
            "CREATE TABLE IF NOT EXISTS rung_upgrade (name text PRIMARY KEY, value text); \
             INSERT INTO rung_upgrade VALUES {} ON CONFLICT DO NOTHING",
            rows.join(", ")
        );
        self.ask(&put).await?;
        self.confirm_primary().await
    }
}
