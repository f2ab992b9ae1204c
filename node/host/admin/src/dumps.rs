//! Backups of a database as HTTP bodies, for clients on other machines.
//!
//! The role `db` works on files, so each backup passes through the upload directory.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::body::Incoming;
use rung_api::endpoints::{BackUpDatabase, Endpoint};
use rung_api::{BackupDone, BackupRequest};
use rung_proto::{Code, Failure, Role};
use rung_sched::blocking;

use crate::access::Right;
use crate::backend::{Backend, RoleRequest};
use crate::caller::Caller;
use crate::local::run_change;
use crate::respond::{self, Reply};
use crate::server::Shared;
use crate::{follow, upload};

/// The response header with the position of the database that a backup includes.
const POSITION_HEADER: &str = "rung-position";

/// Handles `POST /api/v1/dumps/DATABASE`.
pub async fn download(shared: &Shared, database: String) -> Result<Reply, Failure> {
    let (writer, mut reply) = shared.streams.open()?;
    let uploads = shared.config.upload_dir.clone();
    let work = |backend: Arc<dyn Backend>| async move {
        // Apps on this machine must not read the file.
        let mut private = tempfile::Builder::new();
        private.prefix(upload::PREFIX).permissions(Permissions::from_mode(0o700));
        let directory = blocking(|| private.tempdir_in(&uploads)).map_err(not_written)?;
        let written = write(&*backend, database, &directory.path().join("backup")).await;
        // The open file outlives its name.
        blocking(|| drop(directory));
        written
    };
    let (file, done) = run_change(shared, shared.config.limits.backup, work).await?;
    let position = HeaderValue::from_str(&done.position).map_err(internal)?;
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(CONTENT_LENGTH, done.bytes.into());
    headers.insert(POSITION_HEADER, position);
    shared.tasks.spawn(follow::file(file, writer));
    Ok(reply)
}

async fn write(
    backend: &dyn Backend,
    database: String,
    path: &Path,
) -> Result<(File, BackupDone), Failure> {
    let response = call(backend, BackUpDatabase { database }, path).await?;
    let done: BackupDone = serde_json::from_slice(&response).map_err(internal)?;
    let (file, bytes) = blocking(|| {
        let file = File::open(path)?;
        file.metadata().map(|metadata| (file, metadata.len()))
    })
    .map_err(not_written)?;
    Ok((file, BackupDone { bytes, ..done }))
}

/// Handles `PUT /api/v1/dumps/DATABASE`. The restore starts only once the body is complete.
pub async fn restore(
    shared: &Shared,
    caller: &Caller,
    endpoint: impl Endpoint<Request = BackupRequest> + Send + 'static,
    mut body: Incoming,
) -> Result<Reply, Failure> {
    let upload = match receive(shared, &mut body).await {
        Ok(upload) => upload,
        Err(failure) => {
            upload::discard(&mut body).await;
            let what = "the backup was not received; the database is unchanged".to_owned();
            return Err(Failure { what, ..failure });
        }
    };
    // PostgreSQL's tools would run the commands in a dump as the server's Unix user.
    if let Err(failure) = caller.require(Right::Admin)
        && !blocking(|| is_sqlite(upload.path()))
    {
        return Err(failure
            .because("a deployer can upload only a backup of the embedded engine")
            .next("run `ctl db connect`, and load a PostgreSQL dump with pg_restore"));
    }
    let work = move |backend: Arc<dyn Backend>| async move {
        let upload = upload;
        call(&*backend, endpoint, upload.path()).await
    };
    Ok(respond::written_json(run_change(shared, shared.config.limits.backup, work).await?))
}

fn is_sqlite(path: &std::path::Path) -> bool {
    let mut header = [0; 16];
    let read = std::fs::File::open(path)
        .and_then(|it| std::os::unix::fs::FileExt::read_exact_at(&it, &mut header, 0));
    read.is_ok() && header == *b"SQLite format 3\0"
}

async fn receive(shared: &Shared, body: &mut Incoming) -> Result<upload::Upload, Failure> {
    let Ok(_permit) = shared.uploads.try_acquire() else {
        return Err(Failure::new(Code::Overloaded, "").because("other uploads are running"));
    };
    let directory = &shared.config.upload_dir;
    let disk = blocking(|| rustix::fs::statvfs(directory)).map_err(internal)?;
    // The restore itself needs at least as much space again.
    let limit = disk.f_bavail.saturating_mul(disk.f_frsize) / 2;
    let received = upload::receive(directory, body, limit, shared.config.limits.stalled).await;
    received.map_err(|failure| match failure.code {
        Code::InvalidBundle => Failure::new(Code::DiskFull, "")
            .because(format!("it exceeds half of the node's free space, {} MiB", limit >> 20)),
        _ => failure,
    })
}

async fn call(
    backend: &dyn Backend,
    endpoint: impl Endpoint<Request = BackupRequest>,
    file: &Path,
) -> Result<Bytes, Failure> {
    let file = std::path::absolute(file).map_err(internal)?;
    let body = respond::json_line(&BackupRequest { path: Some(file.display().to_string()) });
    let request = RoleRequest::to(&endpoint, body.into());
    backend.ask_role(Role::Db, request).await
}

fn not_written(error: io::Error) -> Failure {
    Failure::new(Code::DiskFailed, "the backup was not written").because(error)
}

fn internal(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, "the backup cannot be transferred").because(error)
}
