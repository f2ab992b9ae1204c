//! Streams a base backup from `pg_basebackup` to the target.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_repository::Repository;
use serde::{Deserialize, Serialize};

use super::{COMPRESSION, OffsiteError, blocking};
use crate::backup::dump::program;
use crate::server::home::Home;
use crate::server::process::run;
use crate::server::sql::Admin;

/// What a restore must know before it downloads a base backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The name of the app's database and of its owner.
    pub database: String,
    pub major: u32,
    /// The uncompressed size.
    pub bytes: u64,
}

/// An uploaded base backup that has no manifest in the target yet.
pub struct Archive {
    pub manifest: Manifest,
    pub compressed_bytes: u64,
}

pub async fn upload(
    home: Home,
    database: String,
    folder: Repository,
    name: String,
) -> Result<Archive, OffsiteError> {
    home.verify_files().await?;
    let size = "SELECT sum(pg_database_size(oid))::bigint FROM pg_database";
    let max_bytes: u64 = Admin::connect(&home).await?.value(size).await?;
    let (major, mut command) =
        blocking(move || Ok((home.major()?, program(&home, "pg_basebackup", &home.run())?)))
            .await?;
    let (reader, writer) = io::pipe()?;
    command.args(["-Ft", "-X", "none", "-c", "fast", "--no-manifest", "-D", "-"]).stdout(writer);
    let (plain, compressed) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let encoder = zstd::stream::read::Encoder::new(Counted(reader, plain.clone()), COMPRESSION)?;
    let put = folder.put_large(&name, Box::new(Counted(encoder, compressed.clone())), max_bytes);
    // A failed program looks like the end of the stream, and a failed upload breaks its pipe.
    let (dumped, stored) = tokio::join!(run(command), put);
    stored?;
    if let Err(problem) = dumped {
        // Without a manifest it is never restored, and retention removes it if this fails.
        let _ = folder.delete(&name).await;
        return Err(problem.into());
    }
    let manifest = Manifest { database, major, bytes: plain.load(Ordering::Relaxed) };
    Ok(Archive { manifest, compressed_bytes: compressed.load(Ordering::Relaxed) })
}

struct Counted<R>(R, Arc<AtomicU64>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
