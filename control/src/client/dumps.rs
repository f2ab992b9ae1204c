//! Backups of databases as HTTP bodies.

use std::fs::File;
use std::io::Write;

use http_body_util::BodyExt;
use rung_api::RestoreReport;
use rung_api::endpoints::{DownloadDump, UploadDump, UploadDumpWithRoles};
use rung_proto::{Code, Failure};
use tokio::time::timeout;

use super::{CHANGE, Client, Kind, deadline, lost, refusal, request_to};
use crate::wire::Payload;

const POSITION_HEADER: &str = "rung-position";

impl Client {
    /// Writes a backup to `file`, and returns the position of the database that it includes.
    ///
    /// # Errors
    /// As [`Client::fetch`], also when the body is incomplete.
    pub async fn download_backup(
        &self,
        database: &str,
        mut file: &File,
    ) -> Result<String, Failure> {
        let request = request_to(&DownloadDump::new(database), Payload::whole(""));
        let response = deadline(Kind::Download, self.send(Kind::Download, request)).await?;
        if !response.status().is_success() {
            return Err(refusal(Kind::Download, response).await);
        }
        let position = response.headers().get(POSITION_HEADER).and_then(|it| it.to_str().ok());
        let position = position.unwrap_or_default().to_owned();
        let mut body = response.into_body();
        let stalled = |_| lost(Kind::Download, &format!("no data for {} s", CHANGE.as_secs()));
        while let Some(frame) = timeout(CHANGE, body.frame()).await.map_err(stalled)? {
            let frame = frame.map_err(|error| lost(Kind::Download, &error.to_string()))?;
            file.write_all(&frame.into_data().unwrap_or_default()).map_err(|error| {
                Failure::new(Code::DiskFailed, "cannot write the backup on this machine")
                    .because(error)
            })?;
        }
        Ok(position)
    }

    /// Replaces the contents of a database with a backup.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn restore_backup(
        &self,
        database: &str,
        file: File,
        size: u64,
        keep_roles: bool,
    ) -> Result<RestoreReport, Failure> {
        let request = match (keep_roles, Payload::file(file, size)) {
            (true, body) => request_to(&UploadDumpWithRoles::new(database), body),
            (false, body) => request_to(&UploadDump::new(database), body),
        };
        self.exchange(Kind::LongChange, request).await
    }
}
