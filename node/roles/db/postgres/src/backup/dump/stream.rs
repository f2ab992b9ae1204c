//! Loads a dump while `pg_dump` is still writing it.
//!
//! A dump begins with its table of contents, which has all definitions. That part is saved, and
//! becomes a script like any other dump. The rows follow it, and pass from `pg_dump` through
//! `pg_restore` into a gap in that script, so they are never written to a file.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task::spawn_blocking;

use super::script::{Gap, TAIL_BYTES, convert, file_error, final_commit, pg_restore};
use crate::Problem;
use crate::server::home::Home;
use crate::server::process::run;

/// About a third of a socket's capacity, so that the programs on both sides stay busy.
const CHUNK_BYTES: usize = 64 << 10;

/// Connects this process with a program's standard input or output.
///
/// PostgreSQL's programs read 4 KiB at a time. A full pipe would wake its writer at each read, and
/// those wakeups preempt the server. A socket wakes its writer only once it is nearly empty.
pub(super) fn channel() -> Result<(UnixStream, Stdio), Problem> {
    let (own, program) = UnixStream::pair().map_err(file_error)?;
    Ok((own, OwnedFd::from(program).into()))
}

/// The output of `pg_dump`. While it exists, a failed load does not also fail that program.
pub struct Stream {
    dump: UnixStream,
    pub loaded_bytes: Arc<AtomicU64>,
}

impl Stream {
    pub fn new() -> Result<(Self, Stdio), Problem> {
        let (dump, output) = channel()?;
        Ok((Self { dump, loaded_bytes: Arc::default() }, output))
    }

    /// Saves the dump in `start` until `pg_restore` has read the whole table of contents.
    pub(super) async fn save_contents(&self, home: &Home, start: &File) -> Result<(), Problem> {
        let (mut list, (input, mut pipe)) =
            (pg_restore(home, start)?, io::pipe().map_err(file_error)?);
        list.arg("--list").stdin(input);
        let (dump, start) = (self.dump.try_clone(), start.try_clone());
        let saving = spawn_blocking(move || {
            let (mut dump, mut start, mut chunk) = (dump?, start?, vec![0; CHUNK_BYTES]);
            loop {
                let length = dump.read(&mut chunk)?;
                start.write_all(&chunk[..length])?;
                if length == 0 || pipe.write_all(&chunk[..length]).is_err() {
                    return Ok(());
                }
            }
        });
        let listed = run(list).await;
        saving.await.map_err(io::Error::other).flatten().map_err(file_error).and(listed)
    }

    /// Writes `script` to `psql`, with the rows in its gap. The part after the gap, which commits,
    /// is written only if all rows have arrived.
    pub(super) async fn feed(
        &self,
        home: &Home,
        start: &File,
        (mut script, Gap { offset, ids }): (File, Gap),
        mut psql: UnixStream,
    ) -> Result<(), Problem> {
        let ((mut restore, input), (rows, output)) = (channel()?, channel()?);
        let mut command = pg_restore(home, start)?;
        command.args(["--no-owner", "--section=data"]).stdin(input).stdout(output);
        let (start, dump, bytes) =
            (start.try_clone(), self.dump.try_clone(), Arc::clone(&self.loaded_bytes));
        // If this fails, `pg_restore` reports an incomplete dump.
        spawn_blocking(move || {
            io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, start?.chain(dump?)), &mut restore)
        });
        let relay = spawn_blocking(move || {
            io::copy(&mut (&script).take(offset), &mut psql)?;
            // The end is held back, because it has a `COMMIT`.
            let mut buffer = Vec::new();
            while (&rows).take(CHUNK_BYTES as u64).read_to_end(&mut buffer)? > 0 {
                let length = buffer.len().saturating_sub(TAIL_BYTES);
                psql.write_all(&buffer[..length])?;
                bytes.fetch_add(length as u64, Ordering::Relaxed);
                buffer.drain(..length);
            }
            Ok(move || {
                buffer.drain(final_commit(&buffer)?);
                psql.write_all(&buffer)?;
                io::copy(&mut script, &mut psql).map(drop)
            })
        });
        convert(home, command, &ids).await?;
        let finish = relay.await.map_err(io::Error::other).flatten().map_err(file_error)?;
        spawn_blocking(finish).await.map_err(io::Error::other).flatten().map_err(file_error)
    }
}
