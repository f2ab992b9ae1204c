//! `ctl files`. The node provides a bucket's endpoint and keys, and the data moves over S3.

mod acl;
mod copy;
mod local;
mod location;
mod sync;

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use rung_api::endpoints::ListBuckets;
use rung_proto::{Code, Failure};
use serde::Serialize;

use self::location::{Remote, access};
use crate::args::FilesCommand;
use crate::client::Client;
use crate::deletion::Deletion;
use crate::output::{Exit, Format, Screen, Trouble};
use crate::render::files::{amount, buckets, escape, row};
use crate::render::text::bytes;

const PARALLEL_DELETES: usize = 16;

/// What `cp` or `rm` did, or would do.
#[derive(Clone, Default, Serialize)]
struct Summary {
    objects: u64,
    bytes: u64,
    skipped: u64,
    /// Counted only with `--sync`.
    #[serde(skip_serializing_if = "Option::is_none")]
    unchanged: Option<u64>,
    dry_run: bool,
    /// Filled only by a dry run with `-o json`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    plan: Vec<Planned>,
}

#[derive(Clone, Serialize)]
struct Planned {
    object: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
}

impl Summary {
    fn add(&mut self, size: u64) {
        self.objects += 1;
        self.bytes = self.bytes.saturating_add(size);
    }

    fn plan(&mut self, screen: &Screen, planned: Planned) {
        match (screen.format, &planned.to) {
            (Format::Json, _) => self.plan.push(planned),
            (Format::Table | Format::Wide, Some(to)) => {
                screen.line(&format!("{} -> {}", escape(&planned.object), escape(to)));
            }
            _ => screen.line(&escape(&planned.object)),
        }
    }

    /// The verbs are those for a dry run and for a real one.
    fn report(&self, screen: &Screen, [planned, done]: [&str; 2]) -> Exit {
        if screen.is_json() {
            screen.json(self);
        } else {
            let verb = if self.dry_run { planned } else { done };
            let skipped = Some(self.skipped).filter(|count| *count > 0);
            let skipped = skipped.map(|count| format!("; skipped {count}")).unwrap_or_default();
            let same = self.unchanged.map(|it| format!("; {it} unchanged")).unwrap_or_default();
            screen.note(&format!("{verb} {}{same}{skipped}", amount(self.objects, self.bytes)));
        }
        if self.dry_run && self.objects > 0 {
            return Exit::PlanHasChanges;
        }
        Exit::failed_if(self.skipped > 0)
    }
}

pub async fn run(screen: &Screen, client: &Client, command: FilesCommand) -> Result<Exit, Trouble> {
    match command {
        FilesCommand::Ls { location, recursive } => {
            list(screen, &Remote::of_app(client, &location).await?, recursive).await?;
        }
        FilesCommand::Cp(arguments) => {
            return Ok(Box::pin(copy::run(screen, client, arguments)).await?);
        }
        FilesCommand::Rm { location, recursive, dry_run, countdown } => {
            if !location.contains(':') {
                let failure = Failure::new(Code::Usage, "expected APP:KEY");
                return Err(failure.next("to empty a bucket, specify APP: and --recursive").into());
            }
            let remote = Remote::of_app(client, &location).await?;
            if recursive && remote.key.is_empty() {
                let deletion = Deletion::BucketContents(remote.bucket.trim_end_matches(':'));
                countdown.run(screen, client, deletion, dry_run).await;
            }
            let summary = remove(screen, remote, recursive, dry_run).await?;
            return Ok(summary.report(screen, ["would delete", "deleted"]));
        }
        FilesCommand::Du { location: Some(location) } => {
            usage(screen, &Remote::of_app(client, &location).await?).await?;
        }
        FilesCommand::Du { location: None } => {
            let all = client.fetch(ListBuckets).await?;
            screen.show(
                &all,
                |all| all.iter().map(|bucket| bucket.app.clone()).collect(),
                |all| screen.table(&buckets(all)),
            );
        }
        FilesCommand::Env { app, public } => environment(screen, client, &app, public).await?,
    }
    Ok(Exit::Done)
}

/// An object, or a folder, which has only a key.
#[derive(Serialize)]
struct Listed {
    key: String,
    size: Option<u64>,
    modified: Option<String>,
}

impl Listed {
    fn render(&self, screen: &Screen, is_first: bool) -> String {
        match screen.format {
            Format::Json => {
                format!("{}\n  {}", if is_first { "[" } else { "," }, serde_json::json!(self))
            }
            // Scripts get the exact key, unless it could forge a line.
            Format::Name if !screen.terminal && !self.key.contains(char::is_control) => {
                format!("{}\n", self.key)
            }
            Format::Name => format!("{}\n", escape(&self.key)),
            Format::Table | Format::Wide => {
                let heading = if is_first { row("SIZE", "MODIFIED", "KEY") } else { String::new() };
                let size = |it: u64| if screen.is_wide() { it.to_string() } else { bytes(it) };
                let time = self.modified.as_deref().and_then(|it| it.parse().ok());
                let time = time.map(|time: jiff::Timestamp| format!("{time:.0}"));
                let size = self.size.map_or_else(|| "-".to_owned(), size);
                heading + &row(&size, time.as_deref().unwrap_or("-"), &self.key)
            }
        }
    }
}

async fn list(screen: &Screen, remote: &Remote, recursive: bool) -> Result<(), Failure> {
    let (mut listing, mut is_first) = (remote.list(!recursive), true);
    while let Some(page) = listing.page().await.map_err(remote.failed())? {
        let folders =
            page.folders.into_iter().map(|key| Listed { key, size: None, modified: None });
        let objects = page.objects.into_iter().map(|object| Listed {
            key: object.key,
            size: Some(object.size),
            modified: Some(object.last_modified),
        });
        let mut entries: Vec<_> = folders.chain(objects).collect();
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        let lines = entries.iter().map(|it| it.render(screen, std::mem::take(&mut is_first)));
        screen.print(&lines.collect::<String>());
    }
    if screen.is_json() {
        screen.line(if is_first { "[]" } else { "\n]" });
    }
    Ok(())
}

async fn usage(screen: &Screen, remote: &Remote) -> Result<(), Failure> {
    let (mut listing, mut total) = (remote.list(false), Summary::default());
    while let Some(page) = listing.page().await.map_err(remote.failed())? {
        page.objects.iter().for_each(|object| total.add(object.size));
    }
    screen.show(
        &serde_json::json!({ "objects": total.objects, "bytes": total.bytes }),
        |_| vec![total.bytes.to_string()],
        |_| format!("{}\n", amount(total.objects, total.bytes)),
    );
    Ok(())
}

async fn remove(
    screen: &Screen,
    remote: Remote,
    recursive: bool,
    dry_run: bool,
) -> Result<Summary, Failure> {
    let mut summary = Summary { dry_run, ..Summary::default() };
    if !recursive {
        summary.add(remote.size().await?);
        if dry_run {
            summary.plan(screen, Planned { object: remote.to_string(), to: None });
        } else {
            remote.delete().await?;
        }
        return Ok(summary);
    }
    let folder = remote.folder();
    let mut listing = folder.list(false);
    while let Some(page) = listing.page().await.map_err(folder.failed())? {
        page.objects.iter().for_each(|object| summary.add(object.size));
        let objects = page.objects.into_iter().map(|object| folder.with_key(object.key));
        if dry_run {
            objects
                .for_each(|it| summary.plan(screen, Planned { object: it.to_string(), to: None }));
        } else {
            let deletes = stream::iter(objects).map(|object| async move { object.delete().await });
            deletes.buffer_unordered(PARALLEL_DELETES).try_collect::<()>().await?;
        }
    }
    Ok(summary)
}

async fn environment(
    screen: &Screen,
    client: &Client,
    app: &str,
    public: bool,
) -> Result<(), Failure> {
    let access = access(client, app).await?;
    let endpoint = if public { access.public_endpoint } else { Some(access.endpoint) };
    let endpoint = endpoint.ok_or_else(|| {
        Failure::new(Code::Precondition, format!("the bucket of {app} has no public endpoint"))
            .next("set domain under [files] in rung.toml, and deploy")
    })?;
    let variables = BTreeMap::from([
        ("AWS_ACCESS_KEY_ID", access.access_key_id),
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_REGION", access.region),
        ("AWS_SECRET_ACCESS_KEY", access.secret_access_key),
        ("FILES_BUCKET", access.bucket),
    ]);
    screen.show(
        &variables,
        |all| all.keys().map(ToString::to_string).collect(),
        |all| all.iter().map(|(name, value)| format!("{name}={value}\n")).collect(),
    );
    Ok(())
}
