//! The notice before a command deletes stores: what they hold, and a countdown on a terminal.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use rung_api::endpoints::{GetBackupStatus, ListStores};
use rung_api::{BackupStatus, Change, ChangeRequest, Status, StoreInfo, StoreState};
use rung_proto::Failure;

use crate::args::ChangeOptions;
use crate::client::Client;
use crate::mutation;
use crate::output::Screen;
use crate::render::table::{Cell, Table, Tone};
use crate::render::text::{bytes, clean};
use crate::render::time;
use crate::submit::submit;

const COUNTDOWN_SECONDS: u32 = 10;

/// The stores that a command deletes, by the name of their app or database.
#[derive(Clone, Copy)]
pub enum Deletion<'a> {
    App {
        name: &'a str,
        has_final_backup: bool,
    },
    Database {
        name: &'a str,
        has_final_backup: bool,
    },
    /// The version that `ctl db upgrade` has retained.
    RetainedVersion(&'a str),
    Volume(&'a str),
    BucketContents(&'a str),
    DatabaseRestore(&'a str),
    AppRestore {
        name: &'a str,
        only_lost: bool,
    },
}

impl Deletion<'_> {
    fn includes(self, store: &StoreInfo) -> bool {
        let kind = store.name.split_once('/').map(|(kind, _)| kind);
        let is_retained_version = kind.is_some_and(|it| it.starts_with("pg"));
        match self {
            Self::App { name, .. } => store.app == name,
            Self::Database { name, .. } => {
                store.name == name || store.app == name && is_retained_version
            }
            Self::RetainedVersion(name) => store.app == name && is_retained_version,
            Self::Volume(name) => store.app == name && kind == Some("volume"),
            Self::BucketContents(name) => store.app == name && kind == Some("files"),
            Self::DatabaseRestore(name) => store.name == name,
            Self::AppRestore { name, only_lost } => {
                store.app == name
                    && !is_retained_version
                    && (!only_lost || store.state == StoreState::Lost)
            }
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Self::BucketContents(_) => "stores to empty",
            Self::DatabaseRestore(_) => "stores to replace",
            Self::AppRestore { .. } => "stores to replace, if the backup has them",
            _ => "stores to delete",
        }
    }

    async fn table(self, client: &Client) -> Result<Table, Failure> {
        let stores = client.fetch(ListStores).await?;
        let status = client.status().await?;
        let off_site = client.fetch(GetBackupStatus).await.ok();
        let mut table = Table::new(&["STORE", "SIZE", "BACKUP"]);
        for store in stores.iter().filter(|it| self.includes(it)) {
            table.row(vec![
                store.name.as_str().into(),
                // A store reports zero until its first measurement.
                store.bytes.filter(|it| *it > 0).map_or_else(|| "unknown".to_owned(), bytes).into(),
                self.backups(&store.name, &status, off_site.as_ref()),
            ]);
        }
        Ok(table)
    }

    /// A backup is as old as that of its oldest shard, and counts only if it has every shard.
    fn backups(self, store: &str, status: &Status, off_site: Option<&BackupStatus>) -> Cell {
        let mut backups = Vec::new();
        if let Self::App { name, has_final_backup: true }
        | Self::Database { name, has_final_backup: true } = self
            && name == store
        {
            backups.push("a final backup follows".to_owned());
        }
        let shards = status.db.iter().filter(|it| it.database == store);
        let ages: Option<Vec<u64>> = shards.map(|it| it.archive.as_ref()?.age_ms).collect();
        let age_ms = ages.into_iter().flatten().max();
        backups.extend(age_ms.map(|ms| format!("archive, {} old", time::ago(0, ms))));
        backups.extend(off_site.map_or(Some("off-site unknown".to_owned()), |status| {
            let shards =
                status.apps.iter().flat_map(|it| &it.stores).filter(|it| it.store == store);
            Some(match shards.map(|it| it.complete_ms).min()? {
                Some(ms) => format!("off-site, {} old", time::ago(ms, status.now_ms)),
                None => "off-site not confirmed".to_owned(),
            })
        }));
        if backups.is_empty() { Cell::toned("none", Tone::Bad) } else { backups.join("; ").into() }
    }
}

#[derive(Args, Clone, Copy, Debug)]
pub struct Countdown {
    /// Skip the 10-second countdown that precedes the deletion of a store on a terminal
    #[arg(long)]
    yes: bool,
}

impl Countdown {
    fn applies(self, screen: &Screen, dry_run: bool) -> bool {
        !self.yes && !dry_run && screen.error_is_terminal()
    }

    /// Lists the stores on standard error, and counts down if that is a terminal. It reads no input.
    ///
    /// Call it before [`mutation::interrupted`], while Ctrl-C still terminates the process.
    pub async fn run(
        self,
        screen: &Screen,
        client: &Client,
        deletion: Deletion<'_>,
        dry_run: bool,
    ) {
        let heading = deletion.heading();
        match Box::pin(deletion.table(client)).await {
            Ok(table) if table.is_empty() => return,
            Ok(table) => {
                screen.note(&format!("{heading}:"));
                for line in table.render(None, screen.error_color()).lines() {
                    screen.note(&format!("  {line}"));
                }
            }
            // An older node has no such list, which must not prevent the command.
            Err(failure) => {
                screen
                    .note(&format!("warning: cannot list the {heading}: {}", clean(&failure.what)));
            }
        }
        if !self.applies(screen, dry_run) {
            return;
        }
        for seconds in (1..=COUNTDOWN_SECONDS).rev() {
            let _ = write!(
                io::stderr(),
                "\rstarting in {seconds:2} s; Ctrl-C cancels, --yes skips the wait "
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        screen.note("");
    }

    /// Like [`Self::run`], but does not count down to a refusal.
    ///
    /// # Errors
    /// When the cluster would refuse the change.
    pub async fn before(
        self,
        screen: &Screen,
        client: &Client,
        deletion: Deletion<'_>,
        change: &Change,
        options: &ChangeOptions,
    ) -> Result<(), Failure> {
        if self.applies(screen, options.dry_run) {
            let plan = ChangeRequest { dry_run: true, ..mutation::request(change.clone()) };
            Box::pin(submit(screen, client, &plan)).await?;
        }
        self.run(screen, client, deletion, options.dry_run).await;
        Ok(())
    }
}
