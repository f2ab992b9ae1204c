//! The database commands that work differently when the node is on another machine.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};

use rung_api::{BackupDone, RestoreReport};
use rung_proto::{Code, Failure, Role};
use rung_system::durable;
use tokio::signal::unix::{SignalKind, signal};

use super::{absolute, shell};
use crate::client::Client;
use crate::commands::archives;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::bytes;
use crate::tunnel::Tunnel;
use crate::{meter, mutation};

/// Downloads a backup. The file gets its name only once it is complete and on disk.
pub async fn download(
    screen: &Screen,
    client: &Client,
    database: &str,
    to: Option<PathBuf>,
) -> Result<BackupDone, Failure> {
    let default = || {
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        PathBuf::from(format!("{}-{now}.backup", crate::wire::encode(database)))
    };
    let path = absolute(&to.unwrap_or_else(default))?;
    if Path::new(&path).exists() {
        return Err(Failure::new(Code::AlreadyExists, format!("{path} already exists"))
            .next("specify another path with --to"));
    }
    let failed = |error: io::Error| {
        Failure::new(Code::DiskFailed, format!("{path} cannot be written")).because(error)
    };
    let directory = Path::new(&path).parent().unwrap_or(Path::new("/"));
    let file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
    let size = || file.as_file().metadata().map_or(0, |metadata| metadata.len());
    let status = || match size() {
        0 => "the node is writing the backup".to_owned(),
        size => format!("downloading: {}", bytes(size)),
    };
    let download = meter::show(screen, client.download_backup(database, file.as_file()), status);
    let position = tokio::select! {
        position = download => position?,
        // Returning removes the partial file.
        () = mutation::interrupted() => {
            return Err(Failure::new(Code::Unreachable, "the download was interrupted"));
        }
    };
    let bytes = size();
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(&path).map_err(|error| failed(error.into()))?;
    durable::sync_dir(directory).map_err(failed)?;
    Ok(BackupDone { path, bytes, position })
}

/// Restores a database from a file on this machine.
pub async fn restore(
    screen: &Screen,
    client: &Client,
    database: &str,
    path: Option<PathBuf>,
    keep_roles: bool,
) -> Result<RestoreReport, Trouble> {
    let path = path.ok_or_else(|| {
        Failure::new(Code::Forbidden, "--archive is not available remotely")
            .because("it names a directory on the node")
            .next("run the command on the node, or use `ctl backup restore`")
    })?;
    let failed = |error: io::Error| {
        Failure::new(Code::Usage, format!("{} cannot be read", path.display())).because(error)
    };
    let file = File::open(&path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Err(failed(io::Error::other("it is empty, or not a regular file")).into());
    }
    // Both handles share one offset, which is how much has been sent.
    let (mut probe, size) = (file.try_clone().map_err(failed)?, metadata.len());
    archives::ensure(screen, client, database, &path).await?;
    let status = || match probe.stream_position() {
        Ok(sent) if sent < size => meter::fraction("uploading", sent, size),
        _ => "restoring".to_owned(),
    };
    Ok(meter::show(screen, client.restore_backup(database, file, size, keep_roles), status).await?)
}

/// Opens a tunnel to the database of a URL, and returns the URL through that tunnel.
async fn forward(client: &Client, url: &str, port: u16) -> Result<(Tunnel, String), Failure> {
    let malformed = || Failure::new(Code::Internal, "the database URL is malformed");
    let (login, location) = url.split_once('@').ok_or_else(malformed)?;
    let (_, path) = location.split_once('/').ok_or_else(malformed)?;
    let database = path.split_once('?').map_or(path, |(database, _)| database);
    let tunnel = Tunnel::open(client, Role::Db, database, port).await?;
    let url = format!("{login}@{}/{path}", tunnel.address);
    Ok((tunnel, url))
}

/// `ctl db connect`.
pub async fn connect(
    screen: &Screen,
    client: &Client,
    url: &str,
    port: u16,
) -> Result<Exit, Trouble> {
    if !client.is_remote() {
        let failure = Failure::new(Code::Usage, "a node on this machine needs no forwarded port");
        return Err(failure.next("connect to the URL that `ctl db url` prints").into());
    }
    let (tunnel, url) = forward(client, url, port).await?;
    let shown = serde_json::json!({ "url": url, "port": tunnel.address.port() });
    screen.show(&shown, |_| vec![url.clone()], |_| format!("{url}\n"));
    screen.note(&format!("forwarding {} to {client}; stop with Ctrl-C", tunnel.address));
    tokio::select! {
        failure = tunnel.serve() => Err(failure.into()),
        () = mutation::interrupted() => Ok(Exit::Done),
    }
}

/// Runs psql as a child, since this process must keep the tunnel open.
pub async fn psql(client: &Client, url: &str, arguments: &[OsString]) -> Result<Exit, Trouble> {
    let (tunnel, url) = forward(client, url, 0).await?;
    // Ctrl-C cancels a query in psql, and must not stop this process.
    let _interrupts = signal(SignalKind::interrupt())
        .map_err(|error| Trouble::internal("cannot install signal handlers", error))?;
    let mut command = tokio::process::Command::from(shell::command(&url, arguments)?);
    let mut child = command.spawn().map_err(|error| shell::not_started(&error))?;
    let (status, refusal) = tokio::select! {
        status = child.wait() => (status, None),
        // psql still has the terminal.
        failure = tunnel.serve() => (child.wait().await, Some(failure)),
    };
    if let Some(failure) = refusal {
        return Err(failure.into());
    }
    let status =
        status.map_err(|error| Trouble::internal("cannot wait for psql to exit", error))?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    Ok(Exit::Command(u8::try_from(code).unwrap_or(u8::MAX)))
}
