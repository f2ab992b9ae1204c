//! A scratch server that has replayed an archive or an off-site backup. Its data directory becomes
//! the first replica of a new group, or its dump is loaded into a server that cannot use its files.
//!
//! The methods block on file operations.

mod collations;

use std::fs::{self, File};
use std::io;
use std::time::Duration;

use rung_api::{DatabaseRole, RoleChange};
use rung_proto::NodeId;
use rustix::process::Signal;

use crate::Problem;
use crate::backup::dump::{DumpRoles, program, restore_with};
use crate::backup::moment::{Recovery, replay};
use crate::failover::ledger::Ledger;
use crate::server::account::account;
use crate::server::extensions::MISSING_EXTENSIONS;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{command, run};
use crate::server::roles;
use crate::server::running::Running;
use crate::server::sql::{Admin, quoted};
use crate::server::timelines::{WAL, history_name};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1800);
/// The column with the ICU locale was renamed in PostgreSQL 17.
const LOCALE: &str = "SELECT (datcollate, datctype, to_jsonb(d) -> 'daticulocale', \
    to_jsonb(d) -> 'datlocale') FROM pg_database d WHERE datname = 'postgres'";

/// A running scratch server at a restore point.
#[derive(Debug)]
pub struct Replayed {
    home: Home,
    server: Running,
    admin: Admin,
    /// The name of the app's database and of its role.
    database: String,
}

/// The data directory of a stopped scratch server, with all page checksums verified.
#[derive(Debug)]
pub struct DataDirectory {
    scratch: Home,
    pub bytes: u64,
}

impl Replayed {
    /// An archive does not record the name of its database, so `expected` is only a preference.
    pub(crate) async fn start(
        home: &Home,
        expected: &str,
        recovery: &Recovery,
    ) -> Result<Self, Problem> {
        let server = replay(home, expected, recovery).await?;
        let admin = Admin::connect(home).await?;
        let query = format!(
            "SELECT datname FROM pg_database WHERE datname = pg_get_userbyid(datdba) \
             ORDER BY datname <> {}, oid",
            quoted(expected, '\'')
        );
        let database = admin.ask(&query).await?;
        let database =
            database.ok_or_else(|| Problem::Damaged("the backup has no app database".into()))?;
        super::import::unsubscribe(home, &database).await?;
        Ok(Self { home: home.clone(), server, admin, database })
    }

    /// Whether it has the major version and the locale of the server in `live`.
    ///
    /// # Errors
    /// When a server does not respond.
    pub async fn is_compatible_with(&self, live: &Home) -> Result<bool, Problem> {
        Ok(self.home.major()? == live.major()?
            && self.admin.ask(LOCALE).await? == Admin::connect(live).await?.ask(LOCALE).await?)
    }

    /// Takes on the name and the archive of `database`, whose server runs in `live`. Without
    /// that server, it continues the archive that the backup belongs to.
    ///
    /// # Errors
    /// When a server does not respond.
    pub async fn succeed(&mut self, live: Option<&Home>, database: &str) -> Result<(), Problem> {
        self.rename(database).await?;
        match live {
            Some(live) => self.admin.succeed(&Admin::connect(live).await?).await,
            None => self.admin.succeed(&self.admin).await,
        }
    }

    /// Adds the roles of the server in `live`, and these logins, which may be newer than the backup.
    /// Memberships that were revoked since stay so, as do the privileges in `revocations`.
    ///
    /// # Errors
    /// When a server does not respond.
    pub async fn add_roles(
        &self,
        live: Option<&Home>,
        logins: &[DatabaseRole],
        revocations: &str,
    ) -> Result<(), Problem> {
        let Self { home, database, .. } = self;
        if let Some(live) = live {
            let current = roles::list(live).await?;
            for old in roles::list(home).await? {
                let Some(new) = current.iter().find(|it| it.name == old.name) else { continue };
                let revoke = RoleChange::Revoke { from: old.name };
                for group in old.member_of.difference(&new.member_of) {
                    roles::change(home, database, group, &revoke).await?;
                }
            }
            roles::provide(home, database, &current).await?;
        }
        roles::provide(home, database, logins).await?;
        Admin::as_superuser_in(&home.run(), database).await?.ask(revocations).await.map(drop)
    }

    async fn rename(&mut self, database: &str) -> Result<(), Problem> {
        let (old, new) = (quoted(&self.database, '"'), quoted(database, '"'));
        if old != new {
            let rename =
                format!("ALTER DATABASE {old} RENAME TO {new}; ALTER ROLE {old} RENAME TO {new}");
            self.admin.ask(&rename).await?;
            database.clone_into(&mut self.database);
        }
        Ok(())
    }

    /// Adapts the database to this machine, stops the server and reads every page.
    ///
    /// # Errors
    /// When an extension is not installed, an index cannot be rebuilt, or a page is damaged.
    pub async fn finish(self) -> Result<DataDirectory, Problem> {
        let Self { home, mut server, admin, database } = self;
        // The backup may have the fence of an upgrade. Nodes check passwords, not the server.
        let role = quoted(&database, '"');
        admin
            .ask(&format!("ALTER ROLE {role} LOGIN PASSWORD NULL; COMMENT ON ROLE {role} IS NULL"))
            .await?;
        admin.ask(&roles::set_all_logins("LOGIN")).await?;
        let inside = Admin::as_superuser_in(&home.run(), &database).await?;
        if let Some(missing) = inside.ask(MISSING_EXTENSIONS).await? {
            return Err(Problem::Machine(format!(
                "install the packages of these extensions: {missing}"
            )));
        }
        collations::refresh(&inside).await?;
        let bytes = inside.value("SELECT pg_database_size(current_database())").await?;
        let timeline = admin.timeline().await?;
        drop((admin, inside));
        server.shut_down(SHUTDOWN_TIMEOUT).await?;
        // Both programs refuse a server that did not shut down cleanly.
        run_on_data(&home, "pg_checksums", &["--check"]).await?;
        run_on_data(&home, "pg_resetwal", &[]).await?;
        forget_ancestors(&home, timeline)?;
        Ok(DataDirectory { scratch: home, bytes })
    }

    /// Replaces the contents of `database` on the primary in `live` with a dump, in one
    /// transaction that ends with `revocations`. It needs two empty scratch files. Returns what was skipped.
    ///
    /// # Errors
    /// When PostgreSQL cannot load the dump. The database is then unchanged.
    pub async fn load_into(
        mut self,
        live: &Home,
        database: &str,
        [dump, script]: [File; 2],
        revocations: &str,
    ) -> Result<Vec<String>, Problem> {
        let failed = |error: io::Error| Problem::io("a scratch file", error);
        // Privileges and policies name the owner.
        self.rename(database).await?;
        let mut export = program(&self.home, "pg_dump", &self.home.run())?;
        export.args(["-Fc", "--no-publications", "--no-subscriptions", "-d", database]);
        export.stdout(dump.try_clone().map_err(failed)?);
        run(export).await?;
        let settings = self.admin.omitted_by_dumps(database).await? + revocations;
        roles::provide(live, database, &self.admin.roles().await?).await?;
        self.server.end(Signal::QUIT).await;
        self.home.remove().map_err(failed)?;
        let loaded =
            restore_with(live, database, dump, &script, DumpRoles::Existing, &settings).await?;
        let warnings = loaded.warnings.iter().map(|it| format!("a restriction: {it}"));
        Ok(warnings.chain(loaded.skipped).collect())
    }
}

impl DataDirectory {
    /// Makes it durable, and moves it into a new replica on the same file system.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn install(self, home: &Home) -> Result<(), Problem> {
        // The scratch server ran without fsync.
        run_on_data(&self.scratch, "initdb", &["--sync-only"]).await?;
        home.prepare()?;
        let moved = fs::rename(self.scratch.data(), home.data()).and_then(|()| {
            home.path().ancestors().take(2).try_for_each(|dir| File::open(dir)?.sync_all())
        });
        moved.map_err(|error| Problem::io(home.path().display(), error))
    }
}

impl Home {
    /// The first ledger of a group that `node` creates from a [`DataDirectory`], or `None` until
    /// that is installed.
    ///
    /// # Errors
    /// When its WAL cannot be listed.
    pub fn restored_ledger(&self, node: NodeId) -> Result<Option<Ledger>, Problem> {
        self.has_data().then(|| Ok(Ledger::starting_on(node, self.timeline()?))).transpose()
    }
}

async fn run_on_data(home: &Home, name: &str, options: &[&str]) -> Result<(), Problem> {
    let program = version_of(home.major()?, &installed())?.program(name);
    let mut command = command(&program, account()?, home.path());
    command.args(options).arg("-D").arg(home.data());
    run(command).await
}

/// Makes a timeline the first one. Later history files are written from the new group's ledger,
/// and `pg_rewind` needs all histories to begin alike.
fn forget_ancestors(home: &Home, timeline: u32) -> Result<(), Problem> {
    let wal = home.data().join(WAL);
    let failed = |error: io::Error| Problem::io(wal.display(), error);
    for entry in fs::read_dir(&wal).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "history") {
            fs::remove_file(path).map_err(failed)?;
        }
    }
    home.put(&history_name(timeline), "# restored\n")
}
