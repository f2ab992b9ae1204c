//! `ctl db`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Subcommand;
use rung_api::{ArchiveMoment, Engine, Locale};

use super::archives::parse_moment;
use super::{
    ArchiveArguments, ArchiveCommand, ChangeOptions, Patience, RecoverOptions, TailCommand,
};
use crate::deletion::Countdown;

#[derive(clap::Args, Debug)]
pub struct ForkArguments {
    /// Database name
    pub database: String,
    /// The name of the fork
    pub name: String,
    /// Recovery target: latest, or a time such as 2026-11-29T12:00:00Z
    #[arg(long, value_name = "MOMENT", default_value = "latest", value_parser = parse_moment)]
    pub at: ArchiveMoment,
    /// Delete the fork after this time
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = super::parse_duration)]
    pub expires: std::time::Duration,
    /// Show the plan without changing anything
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub patience: Patience,
}

#[derive(Subcommand, Debug)]
pub enum DbCommand {
    /// List databases with their primaries and replicas
    #[command(after_help = "Example:\n  ctl db ls")]
    Ls(super::AppFilter),
    /// Show a database and all its replicas
    #[command(after_help = "Example:\n  ctl db show photos")]
    Show {
        /// Database name
        database: String,
    },
    /// Write a backup file that includes every write acknowledged so far
    #[command(
        after_help = "The connected node must hold a replica. A remote ctl downloads the file.\n\
        The backup is a SQLite file, or pg_dump output for a PostgreSQL database.\n\n\
        Examples:\n  \
        ctl db backup photos\n  \
        ctl db backup photos --to /var/backups/photos.db"
    )]
    Backup {
        /// Database name
        database: String,
        /// Output file [default: a file in the node's data directory, or
        /// remotely in the current directory]
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
    /// Archive a database continuously for point-in-time recovery
    #[command(args_conflicts_with_subcommands = true)]
    #[command(
        after_help = "The directory must exist on every node with a replica, for example as a mounted\n\
        share, and must be used only for this database. A replica writes the archive if\n\
        there is one; otherwise the primary does. The archive contains a base backup and\n\
        every later transaction, about half a second after its commit.\n\n\
        Examples:\n  \
        ctl db archive photos --to /mnt/archive/photos --keep 14d\n  \
        ctl db archive photos --off\n  \
        ctl db archive ls photos"
    )]
    Archive {
        #[command(subcommand)]
        look: Option<ArchiveCommand>,
        #[command(flatten)]
        setting: ArchiveArguments,
    },
    /// Compare all replicas page by page; exit 1 if any is corrupt or was not compared
    #[command(
        after_help = "Scrubs also run automatically once a day, at 4 MiB/s. A corrupt replica stops\n\
        serving and is rebuilt from the others. If the primary is corrupt, another\n\
        replica takes over. If two replicas differ, the one that passes SQLite's\n\
        integrity check is used. If the result is ambiguous, it is reported and nothing\n\
        is changed.\n\n\
        Examples:\n  \
        ctl db scrub photos\n  \
        ctl db scrub photos --rate 64"
    )]
    Scrub {
        /// Database name
        database: String,
        /// Read rate per replica in MiB/s
        #[arg(long, value_name = "MIB", default_value_t = 4)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000))]
        rate: u64,
        #[command(flatten)]
        patience: Patience,
    },
    /// Restore a database from a backup, or to a point in time from an archive
    #[command(
        after_help = "A restore replaces the database's contents, so back it up first. A remote ctl\n\
        uploads the file. --archive is local, and makes this node the primary. The\n\
        database is created if it does not exist. Point-in-time recovery includes\n\
        everything committed up to the target time, by the primary's clock. A backup\n\
        file of the embedded engine returns a PostgreSQL database to that engine.\n\n\
        Examples:\n  \
        ctl db restore photos /var/backups/photos.db --replace\n  \
        ctl db restore photos --archive /mnt/archive/photos \\\n      \
        --at 2026-11-29T12:00:00Z --replace\n  \
        ctl db restore photos --archive /mnt/archive/photos --at position:4711 --replace"
    )]
    Restore {
        /// Database name
        database: String,
        /// Backup file
        #[arg(required_unless_present = "archive", conflicts_with = "archive")]
        file: Option<PathBuf>,
        /// Restore from this archive directory instead of a backup file
        #[arg(long, value_name = "DIR")]
        archive: Option<PathBuf>,
        /// Recovery target: latest, a time such as 2026-11-29T12:00:00Z, or position:N
        #[arg(long, value_name = "MOMENT", default_value = "latest", requires = "archive")]
        #[arg(value_parser = parse_moment)]
        at: ArchiveMoment,
        /// Create the roles that a PostgreSQL dump names, to keep their privileges and policies
        #[arg(long, conflicts_with = "archive")]
        keep_roles: bool,
        /// Skip the last backup of PostgreSQL when returning to the embedded engine
        #[arg(long, conflicts_with = "archive")]
        without_backup: bool,
        /// Confirm that the database's current contents will be lost
        #[arg(long, required = true)]
        replace: bool,
        #[command(flatten)]
        countdown: Countdown,
    },
    /// Create a temporary database from a moment of the cluster's backup
    #[command(after_help = "The fork has its own password, and no app uses it.\n\n\
        Example:\n  ctl db fork shop shop-noon --at 2026-11-29T12:00:00Z")]
    Fork(ForkArguments),
    /// Recover a database from its surviving replicas after a majority is permanently lost
    #[command(
        after_help = "Without --accept-data-loss --confirm-fenced, this only shows which replica would\n\
        be used and how much data may be lost. The most advanced surviving replica\n\
        starts a new generation. Replicas that return from the old generation stop, save\n\
        their unreplicated writes and are rebuilt; see `ctl db tail`.\n\n\
        Examples:\n  \
        ctl db recover photos\n  \
        ctl db recover photos --accept-data-loss --confirm-fenced"
    )]
    Recover(RecoverOptions),
    /// List, show and replay unreplicated writes (tails) that a recovery left behind
    #[command(subcommand)]
    Tail(TailCommand),
    /// Show blockers, long transactions, slow statements and each node's load
    #[command(
        after_help = "Constants are shown as ?. Statistics are counted since each node started. For\n\
        PostgreSQL databases, they come from pg_stat_statements on each server.\n\n\
        Examples:\n  \
        ctl db top\n  \
        ctl db top -o json"
    )]
    Top,
    /// Close a session that `ctl db top` lists, and roll back its transaction
    #[command(after_help = "Examples:\n  \
        ctl db terminate photos 4711\n  \
        ctl db terminate photos 4711 --dry-run")]
    Terminate {
        /// Database name
        database: String,
        /// The session's process ID
        session: i32,
        /// The session's node, if several list that ID
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Show the session without closing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Create an empty database; apps with [db] in rung.toml get one automatically
    #[command(
        after_help = "The postgres engine requires PostgreSQL 15 or newer on a node. If it is missing,\n\
        the error explains how to install it.\n\n\
        Examples:\n  \
        ctl db create reports\n  \
        ctl db create shop --engine postgres\n  \
        ctl db create synapse --engine postgres --locale C"
    )]
    Create {
        /// Database name: 1 to 63 characters from a-z, 0-9 and -
        #[arg(value_name = "DATABASE")]
        name: String,
        /// Database engine: embedded or postgres
        #[arg(long, value_name = "ENGINE")]
        engine: Option<Engine>,
        /// Locale on PostgreSQL: C, C.UTF-8, or an ICU language tag such as en-US
        #[arg(long, value_name = "LOCALE")]
        locale: Option<Locale>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Manage further logins of a database on PostgreSQL, such as a read-only one
    #[command(subcommand)]
    Login(super::DbLoginCommand),
    /// Manage the roles of a database on PostgreSQL, for policies and SET ROLE
    #[command(subcommand)]
    Role(super::DbRoleCommand),
    /// Change server settings of a database on PostgreSQL
    #[command(
        after_help = "All values are validated before anything changes. The servers reload them, or\n\
        restart one at a time; if one does not start, the change is rolled back.\n\n\
        Examples:\n  ctl db set shop shared_buffers=1GB max_connections=400 --dry-run\n  \
        ctl db set shop work_mem=32MB\n  ctl db set shop --reset work_mem"
    )]
    Set {
        /// Database name
        database: String,
        /// Settings to change; `ctl db settings --all` lists the allowed ones
        #[arg(value_name = "NAME=VALUE", required_unless_present = "reset")]
        #[arg(value_parser = parse_setting)]
        settings: Vec<(String, String)>,
        /// Reset a setting to its default; can be repeated
        #[arg(long, value_name = "NAME")]
        reset: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Restart the servers of a database on PostgreSQL, replicas first
    #[command(
        after_help = "Servers restart automatically after an update of PostgreSQL, but wait for\n\
        migrations, imports and backups. This command does not.\n\n\
        Examples:\n  ctl db restart shop --dry-run\n  ctl db restart shop"
    )]
    Restart {
        /// Database name
        database: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// List the server settings of a database on PostgreSQL
    #[command(after_help = "CURRENT is the value in effect on this node's server.\n\n\
        Examples:\n  ctl db settings shop\n  ctl db settings shop --all")]
    Settings {
        /// Database name
        database: String,
        /// Include settings that are at their default
        #[arg(long)]
        all: bool,
    },
    /// Copy an outside PostgreSQL database while it serves, follow it, and switch over
    #[command(
        after_help = "The copy follows the source by logical replication, and admits only read-only\n\
        logins. --finish locks clients out of the source, and makes the copy writable.\n\
        Do not change the source's schema in between.\n\n\
        Examples:\n  \
        ctl db import shop --from postgres://mover@old.example.com/shop --dry-run\n  \
        ctl db import shop --from postgres://mover@old.example.com/shop --keep-roles\n  \
        ctl db import shop --status\n  \
        ctl db import shop --finish"
    )]
    Import(super::DbImportArguments),
    /// Migrate a database from the embedded engine to PostgreSQL
    #[command(
        after_help = "The data is copied and verified while the app runs. New transactions then pause\n\
        briefly, and clients reconnect with the same URL. Until then, a failure or\n\
        `ctl op cancel` leaves the embedded database serving. The connected node becomes\n\
        the primary, and stores a final backup.\n\n\
        Examples:\n  \
        ctl db move-engine photos --to postgres"
    )]
    MoveEngine {
        /// Database name
        database: String,
        /// Target engine
        #[arg(long, value_name = "ENGINE", required = true)]
        to: Engine,
        /// Block clients during the whole copy, for a database that changes too fast to catch up
        #[arg(long, conflicts_with_all = ["dry_run", "if_index"])]
        blocking: bool,
        /// Move although the app has more connections than PostgreSQL accepts
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Upgrade a database to a newer major version of PostgreSQL, or roll that back
    #[command(
        after_help = "Writes and reads pause while the data is copied. If a step fails, the old version\n\
        continues to serve. Afterwards it is retained for a rollback, which returns to the\n\
        data as of the upgrade, and is refused if anything was written since.\n\n\
        Examples:\n  \
        ctl db upgrade shop --to 17 --dry-run\n  \
        ctl db upgrade shop --to 17\n  \
        ctl db upgrade shop --rollback\n  \
        ctl db upgrade shop --finish"
    )]
    Upgrade(super::DbUpgradeArguments),
    /// Delete a database after taking a final backup
    #[command(
        after_help = "The connected node must hold a replica. The backup is written on its machine,\n\
        and the path is printed. If an app uses the database, remove the app first, or\n\
        remove both with `ctl app rm NAME --with-data`.\n\n\
        Examples:\n  \
        ctl db rm reports\n  \
        ctl db rm reports --without-backup"
    )]
    Rm {
        /// Database name
        #[arg(value_name = "DATABASE")]
        name: String,
        /// Skip the final backup
        #[arg(long)]
        without_backup: bool,
        #[command(flatten)]
        countdown: Countdown,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Print the connection URL of a database on this node, including the password
    #[command(
        after_help = "With --ca, this prints the URL for clients on other machines, if the node\n\
        accepts them (rungd --listen postgres).\n\n\
        Examples:\n  \
        ctl db url photos\n  \
        psql \"$(ctl db url photos --replica)\"\n  \
        psql \"$(ctl db url photos --ca rung-ca.crt)\""
    )]
    Url {
        /// Database name; optional if there is only one
        database: Option<String>,
        /// Print the read-only URL, which uses a nearby replica
        #[arg(long)]
        replica: bool,
        /// Use this login instead of the owner
        #[arg(long, value_name = "NAME")]
        login: Option<String>,
        /// Write the CA certificate to this file, and print a URL that requires verified TLS
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Forward a local port to a database on a remote node, and print its URL
    #[command(after_help = "The port is open on 127.0.0.1 until Ctrl-C.\n\n\
        Examples:\n  \
        ctl db connect photos\n  \
        ctl db connect photos --port 15432 --replica")]
    Connect {
        /// Database name; optional if there is only one
        database: Option<String>,
        /// Print the read-only URL, which uses a nearby replica
        #[arg(long)]
        replica: bool,
        /// Use this login instead of the owner
        #[arg(long, value_name = "NAME")]
        login: Option<String>,
        /// Local port [default: any free port]
        #[arg(long)]
        port: Option<u16>,
    },
    /// Open psql on a database
    #[command(after_help = "This runs the psql that is installed on this machine.\n\n\
        Examples:\n  \
        ctl db shell photos\n  \
        ctl db shell photos -- -c 'SELECT count(*) FROM people'")]
    Shell {
        /// Database name, which is the name of its app; optional if there is only one
        database: Option<String>,
        /// Open a read-only session on a nearby replica
        #[arg(long)]
        replica: bool,
        /// Use this login instead of the owner
        #[arg(long, value_name = "NAME")]
        login: Option<String>,
        /// Arguments for psql
        #[arg(value_name = "PSQL_ARGUMENT", last = true)]
        arguments: Vec<OsString>,
    },
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as work_mem=32MB")?;
    Ok((name.to_owned(), value.to_owned()))
}
