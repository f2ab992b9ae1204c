//! Fills a new generation, from the volume's present node if it has one.
//!
//! Each pass is one stream of length-prefixed messages. The source sends a `Result` and its index,
//! the destination lists the chunks that it lacks, and the source sends them in that order.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_control_plane::State;
use rung_control_plane::state::{Generation, VolumePhase, VolumeRecord};
use rung_host::cluster::protocol::STREAM_VOLUME;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_transport::{MeshStream, Traffic};
use rung_web::volume::{CHUNK_BYTES, Chunk, Discard, Index, digest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::Volumes;
use super::directory::Directory;

const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// For a message that follows a scan. The mesh closes the stream of a dead peer much earlier.
const SCAN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A reported problem aborts the last phase of a move, so a few failures are retried first.
const UNREPORTED_FAILURES: u32 = 2;

struct Attempt;

struct Filler {
    volumes: Arc<Volumes>,
    volume: VolumeRecord,
    id: u64,
    phase: VolumePhase,
    failures: u32,
    retry: Timer,
}

pub(super) fn spec(
    volumes: Arc<Volumes>,
    volume: VolumeRecord,
    id: u64,
    phase: VolumePhase,
) -> ChildSpec {
    let name = format!("{phase:?}:{}.{id}", volume.app).to_lowercase();
    ChildSpec::actor(name, move |cx| {
        cx.notify(Attempt);
        let (volumes, volume) = (Arc::clone(&volumes), volume.clone());
        Filler { volumes, volume, id, phase, failures: 0, retry: cx.timer(|| Attempt) }
    })
}

impl Actor for Filler {
    type Message = Attempt;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Attempt, _: &Context<Attempt>) -> TaskResult {
        let Err(failure) = self.fill().await else {
            self.volumes.report(self.id, |it| (it.has_caught_up, it.problem) = (true, None));
            self.volumes.completed.send_replace(());
            return Ok(());
        };
        tracing::warn!(app = self.volume.app, %failure, "cannot fill a volume; retrying");
        self.failures += 1;
        if self.failures > UNREPORTED_FAILURES {
            self.volumes.report(self.id, |it| it.problem = Some(failure.to_string()));
        }
        self.retry.set(RETRY_DELAY * self.failures.min(15));
        Ok(())
    }
}

impl Filler {
    async fn fill(&self) -> Result<(), Failure> {
        let directory = self.volumes.directory(&self.volume.app, self.id);
        if directory.is_complete().await? {
            return Ok(());
        }
        let Some(source) = self.volume.node() else {
            return directory.end(directory.begin(Index::default()).await?.0, true).await;
        };
        if self.phase == VolumePhase::Copy {
            // The second pass copies what has changed during the long first one.
            self.pull(source, &directory).await?;
        }
        self.pull(source, &directory).await
    }

    async fn pull(&self, source: NodeId, directory: &Directory) -> Result<(), Failure> {
        let (mesh, is_last) = (&self.volumes.host.mesh, self.phase == VolumePhase::Finish);
        let header = encoding::encode(&(&self.volume.app, self.id, self.phase)).into();
        let stream =
            mesh.open(Traffic::TRANSFER, source, STREAM_VOLUME, header, OPEN_TIMEOUT).await;
        let stream = &mut stream.map_err(broken)?;
        let result = receive(stream, CHUNK_BYTES, SCAN_TIMEOUT).await?;
        encoding::decode::<Result<(), Failure>>(&result).map_err(broken)??;
        let index = receive(stream, Index::MAX_BYTES, MESSAGE_TIMEOUT).await?;
        let index = directory.run(move |_, _| Index::decode(&index)).await?;
        let (pass, missing) = directory.begin(index).await?;
        if !is_last {
            self.volumes.report(self.id, |it| it.problem = None);
        }
        send(stream, &rung_sched::blocking(|| encoding::encode(&missing))).await?;
        for chunk in missing {
            let bytes = receive(stream, CHUNK_BYTES, MESSAGE_TIMEOUT).await?;
            if is_last && digest(&bytes) != chunk.digest {
                return Err(broken("a file changed although the app is stopped"));
            }
            directory.write(chunk, bytes).await?;
        }
        receive(stream, 0, MESSAGE_TIMEOUT).await?;
        directory.end(pass, is_last).await
    }
}

/// Serves one pass of the node that a volume moves to.
pub(super) async fn serve(
    volumes: Arc<Volumes>,
    peer: NodeId,
    header: Bytes,
    mut stream: MeshStream,
) {
    let transfer = async {
        let scanned = scan(&volumes, peer, &header).await;
        send(&mut stream, &encoding::encode(&scanned.as_ref().map(|_| ()))).await?;
        let (directory, index) = scanned?;
        send(&mut stream, &index).await?;
        let missing = receive(&mut stream, Index::MAX_BYTES, SCAN_TIMEOUT).await?;
        let missing: Vec<Chunk> =
            rung_sched::blocking(|| encoding::decode(&missing)).map_err(broken)?;
        for chunk in missing {
            send(&mut stream, &directory.read(chunk).await?).await?;
        }
        send(&mut stream, &[]).await
    };
    if let Err(failure) = transfer.await {
        tracing::warn!(%peer, %failure, "cannot send a volume");
    }
    let _ = timeout(MESSAGE_TIMEOUT, stream.shutdown()).await;
}

async fn scan(
    volumes: &Volumes,
    node: NodeId,
    header: &[u8],
) -> Result<(Directory, Vec<u8>), Failure> {
    let (app, id, phase): (String, u64, VolumePhase) = encoding::decode(header).map_err(broken)?;
    // This node must know the phase itself: from then on, it starts no process on the volume.
    let is_known = |state: &Arc<State>| {
        let incoming = state.volumes.get(&app).and_then(|it| it.incoming);
        incoming == Some((Generation { id, node }, phase)) && volumes.is_fresh(state)
    };
    let mut states = volumes.host.control.watch_state();
    let known = async {
        let state = states.wait_for(is_known).await.ok().map(|it| Arc::clone(&it))?;
        volumes.host.soft.watch_mine().wait_for(|it| it.applied_index >= state.index).await.ok()?;
        Some(state)
    };
    let state = timeout(OPEN_TIMEOUT, known).await.ok().flatten();
    let state = state.ok_or_else(|| broken("the source does not know of the move"))?;
    let current = state.volumes[&app].current.ok_or_else(|| broken("the volume has no data"))?;
    let is_last = phase == VolumePhase::Finish;
    if is_last && (volumes.has_orphans(&state, &app) || !volumes.web.is_volume_idle(&app).await) {
        return Err(broken("a process of the app is still running"));
    }
    let directory = volumes.directory(&app, current.id);
    let index = directory.run(move |path, scanner| match is_last {
        true => Ok(scanner.scan_quiet(path, &mut Discard)?.encode()),
        false => Ok(scanner.scan_live(path, &mut Discard)?.encode()),
    });
    Ok((directory.clone(), index.await?))
}

fn broken(cause: impl Display) -> Failure {
    Failure::new(Code::Unreachable, "the transfer failed").because(cause)
}

async fn send(stream: &mut MeshStream, message: &[u8]) -> Result<(), Failure> {
    let write = async {
        stream.write_u64(message.len() as u64).await?;
        stream.write_all(message).await
    };
    timeout(MESSAGE_TIMEOUT, write).await.map_err(broken)?.map_err(broken)
}

async fn receive(
    stream: &mut MeshStream,
    max_bytes: u64,
    limit: Duration,
) -> Result<Vec<u8>, Failure> {
    let read = async {
        let length = stream.read_u64().await?;
        if length > max_bytes {
            return Err(io::Error::other("a message is too long"));
        }
        let mut message = vec![0; length as usize];
        stream.read_exact(&mut message).await.map(|_| message)
    };
    timeout(limit, read).await.map_err(broken)?.map_err(broken)
}
