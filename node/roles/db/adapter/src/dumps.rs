//! `ctl db backup` and `ctl db restore` through any node.
//!
//! A node that cannot do the work forwards it to the primary's node over a mesh stream, whose
//! header is the request. The file follows the request of a restore, or the response to a backup.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_api::soft::{CopyKind, CopyState};
use rung_api::{BackupDone, RestoreReport};
use rung_host::cluster::protocol::STREAM_DUMP;
use rung_host::machine::data_dir::disk_failure;
use rung_postgres_replicas::backup as postgres;
use rung_proto::{Code, Failure, GroupId, NodeId, encoding};
use rung_runtime::TaskSet;
use rung_storage::offsite::require_space;
use rung_storage::{FetchShard, ScratchDir, blocking};
use rung_transport::{MeshStream, Traffic};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::DbRole;
use crate::requests::is_server;

const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same as the admin API's limit for a backup or restore.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
const MAX_RESPONSE_BYTES: u64 = 16 << 20;
const MAX_CONCURRENT: usize = 8;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Backup {
        database: String,
    },
    /// One shard of an embedded database, for the node that assembles a backup.
    Shard {
        group: GroupId,
    },
    /// The file is sent after a first response, so that a refusal precedes the transfer.
    Restore {
        database: String,
        bytes: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keep_roles: bool,
    },
}

/// Writes a backup on this node, by default into its directory of backups.
pub async fn back_up(
    role: &DbRole,
    database: &str,
    path: Option<PathBuf>,
) -> Result<BackupDone, Failure> {
    let Some(node) = remote_primary(role, database).filter(|_| !has_replicas(role, database))
    else {
        return back_up_here(role, database, path).await;
    };
    let mut stream = open(role, node, &Request::Backup { database: database.to_owned() }).await?;
    let done: BackupDone = read_response(&mut stream).await.map_err(transfer_failure)??;
    let path = match path {
        Some(path) => path,
        None => {
            let now_ms = rung_host::machine::clock::now_ms();
            let stem = format!("{database}-{}-{now_ms}", done.position).replace(['.', '/'], "-");
            let extension = if is_server(role, database) { "dump" } else { "db" };
            let host = Arc::clone(&role.host);
            let dir = blocking(move || host.data.make_private_dir("backups")).await?;
            dir.join(stem).with_extension(extension)
        }
    };
    save(&mut stream, done.bytes, path.clone()).await?;
    Ok(BackupDone { path: path.to_string_lossy().into_owned(), ..done })
}

/// Restores a database from a file on this node.
pub async fn restore(
    role: &DbRole,
    database: &str,
    path: PathBuf,
    keep_roles: bool,
) -> Result<RestoreReport, Failure> {
    if keep_roles && !is_server(role, database) {
        return Err(Failure::new(Code::Precondition, "the embedded engine has no roles")
            .next("restore into a database that was created with `--engine postgres`"));
    }
    let Some(node) = remote_primary(role, database) else {
        return restore_here(role, database, path, keep_roles).await;
    };
    let unusable = |error: io::Error| {
        Failure::new(Code::Usage, format!("{} is not a usable backup", path.display()))
            .because(error)
    };
    let mut file = File::open(&path).await.map_err(unusable)?;
    let bytes = file.metadata().await.map_err(unusable)?.len();
    let mut stream =
        open(role, node, &Request::Restore { database: database.to_owned(), bytes, keep_roles })
            .await?;
    read_response::<()>(&mut stream).await.map_err(transfer_failure)??;
    copy(&mut file, &mut stream, bytes).await.map_err(transfer_failure)?;
    read_response(&mut stream).await.map_err(|error| {
        Failure::new(Code::OutcomeUnknown, "the outcome of the restore is unknown")
            .because(format!("the primary's node did not respond: {error}"))
            .next("check the data, then restore again if necessary")
    })?
}

async fn back_up_here(
    role: &DbRole,
    database: &str,
    path: Option<PathBuf>,
) -> Result<BackupDone, Failure> {
    match is_server(role, database) {
        true => Box::pin(postgres::back_up(&role.postgres, database, path)).await,
        false => Box::pin(rung_storage::back_up(&role.storage, database, path, role)).await,
    }
}

impl FetchShard for DbRole {
    fn fetch_shard(
        &self,
        node: NodeId,
        group: GroupId,
        path: PathBuf,
    ) -> BoxFuture<'_, Result<String, Failure>> {
        Box::pin(async move {
            let mut stream = open(self, node, &Request::Shard { group }).await?;
            let done: BackupDone = read_response(&mut stream).await.map_err(transfer_failure)??;
            save(&mut stream, done.bytes, path).await.map(|()| done.position)
        })
    }
}

async fn restore_here(
    role: &DbRole,
    database: &str,
    path: PathBuf,
    keep_roles: bool,
) -> Result<RestoreReport, Failure> {
    if is_server(role, database) {
        return Box::pin(postgres::restore(&role.postgres, database, path, keep_roles)).await;
    }
    let done = Box::pin(rung_storage::restore(&role.storage, database, path)).await?;
    Ok(RestoreReport { done, skipped: Vec::new(), warnings: Vec::new() })
}

/// The node with the primary of the first shard, if a request can be forwarded to it.
fn remote_primary(role: &DbRole, database: &str) -> Option<NodeId> {
    let (state, view) = (role.host.control.state(), role.host.view());
    let (node, _) = view.primary(state.database(database)?.shards.get(&0)?.group)?;
    (node != role.host.id).then_some(node)
}

/// Whether this node serves every shard of a database.
fn has_replicas(role: &DbRole, database: &str) -> bool {
    let (state, view) = (role.host.control.state(), role.host.view());
    let mut shards = state.database(database).into_iter().flat_map(|it| it.shards.values());
    shards.all(|shard| {
        view.copy(role.host.id, shard.group).is_some_and(|it| {
            matches!(it.kind, CopyKind::Primary | CopyKind::Replica)
                && it.state == CopyState::Serving
        })
    })
}

/// Serves the requests that other nodes forward.
pub fn serve(role: &Arc<DbRole>) -> Result<(), Failure> {
    let (here, tasks) = (Arc::clone(role), TaskSet::new());
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT));
    role.host.serve_streams(STREAM_DUMP, move |_, header, mut stream| {
        let (role, permit) = (Arc::clone(&here), Arc::clone(&permits).try_acquire_owned());
        tasks.spawn(async move {
            let result = match &permit {
                Ok(_) => Box::pin(execute(&role, &header, &mut stream)).await,
                Err(_) => {
                    Err(Failure::new(Code::Overloaded, "too many backups and restores are running")
                        .next("try again when one has finished"))
                }
            };
            if let Err(failure) = result {
                // The peer reports a broken stream itself.
                let _ = respond::<()>(&mut stream, Err(failure)).await;
            }
        });
    })
}

#[tracing::instrument(name = "forwarded_dump", skip_all)]
async fn execute(role: &DbRole, header: &[u8], stream: &mut MeshStream) -> Result<(), Failure> {
    let request = encoding::decode(header).map_err(transfer_failure)?;
    let scratch =
        ScratchDir::new_in(role.storage.backups.spool()).await.map_err(transfer_failure)?;
    let path = scratch.path().join("backup");
    match request {
        Request::Backup { database } => {
            let done = back_up_here(role, &database, Some(path.clone())).await?;
            send_backup(stream, &done, &path).await
        }
        Request::Shard { group } => {
            let position = rung_storage::export_shard(&role.storage, group, &path).await?;
            let bytes = tokio::fs::metadata(&path).await.map_err(transfer_failure)?.len();
            send_backup(stream, &BackupDone { path: String::new(), bytes, position }, &path).await
        }
        Request::Restore { database, bytes, keep_roles } => {
            let dir = scratch.path().to_owned();
            blocking(move || require_space(&dir, bytes)).await?;
            respond(stream, Ok(())).await?;
            save(stream, bytes, path.clone()).await?;
            let report = restore_here(role, &database, path.clone(), keep_roles).await;
            let report = report.map_err(|failure| {
                // The client does not know this path.
                let what = failure.what.replace(&*path.to_string_lossy(), "the file");
                Failure { what, ..failure }
            });
            respond(stream, report).await
        }
    }
}

async fn send_backup(
    stream: &mut MeshStream,
    done: &BackupDone,
    path: &Path,
) -> Result<(), Failure> {
    let mut file = File::open(path).await.map_err(transfer_failure)?;
    respond(stream, Ok(done)).await?;
    // A second response would be taken for a part of the file.
    if let Err(error) = copy(&mut file, stream, done.bytes).await {
        tracing::warn!(%error, "a backup was not transferred");
    }
    Ok(())
}

async fn open(role: &DbRole, node: NodeId, request: &Request) -> Result<MeshStream, Failure> {
    let header = Bytes::from(encoding::encode(request));
    role.host
        .mesh
        .open(Traffic::TRANSFER, node, STREAM_DUMP, header, OPEN_TIMEOUT)
        .await
        .map_err(transfer_failure)
}

async fn respond<T: Serialize>(
    stream: &mut MeshStream,
    result: Result<T, Failure>,
) -> Result<(), Failure> {
    let body = encoding::encode(&result);
    let frame = [&(body.len() as u64).to_be_bytes()[..], &body].concat();
    copy(&mut &frame[..], stream, frame.len() as u64).await.map_err(transfer_failure)
}

async fn read_response<T: DeserializeOwned>(
    stream: &mut MeshStream,
) -> io::Result<Result<T, Failure>> {
    let length = timeout(RESPONSE_TIMEOUT, stream.read_u64()).await??;
    let mut body = Vec::new();
    copy(stream, &mut body, length.min(MAX_RESPONSE_BYTES)).await?;
    encoding::decode(&body).map_err(io::Error::other)
}

/// Receives a new private file, which gets its name only once it is complete and synced.
async fn save(stream: &mut MeshStream, bytes: u64, path: PathBuf) -> Result<(), Failure> {
    let failed = |error: io::Error| disk_failure("writing", &path, &error);
    if tokio::fs::try_exists(&path).await.map_err(failed)? {
        let what = format!("{} already exists", path.display());
        return Err(Failure::new(Code::AlreadyExists, what).next("specify another path with --to"));
    }
    let dir = path.parent().unwrap_or(Path::new("/"));
    let scratch = ScratchDir::new_in(dir.to_owned()).await.map_err(failed)?;
    let unfinished = scratch.path().join("unfinished");
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&unfinished)
        .await
        .map_err(failed)?;
    copy(stream, &mut file, bytes).await.map_err(transfer_failure)?;
    file.sync_all().await.map_err(failed)?;
    tokio::fs::rename(&unfinished, &path).await.map_err(failed)?;
    File::open(dir).await.map_err(failed)?.sync_all().await.map_err(failed)
}

/// Copies exactly `bytes` bytes, and fails if either side stalls.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut bytes: u64,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while bytes > 0 {
        let piece = &mut buffer[..bytes.min(BUFFER_BYTES as u64) as usize];
        timeout(IDLE_TIMEOUT, from.read_exact(piece)).await??;
        timeout(IDLE_TIMEOUT, to.write_all(piece)).await??;
        bytes -= piece.len() as u64;
    }
    to.flush().await
}

fn transfer_failure(error: impl Display) -> Failure {
    Failure::new(Code::Unreachable, "the backup was not transferred between the nodes")
        .because(error)
        .next("the database is unchanged; see `ctl status`, then try again")
}
