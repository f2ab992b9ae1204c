//! Serves a client that attaches to a run, with the frames of [`rung_proto::run`].

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_proto::run::{self, Console, Input, Output, RunOutcome, RunPhase, RunResult};
use rung_proto::{Code, Failure, InstanceId, encoding};
use rustix::process::Signal;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::process::Child;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::slots::Slot;
use crate::family::Family;
use crate::instance::off_thread;
use crate::launch::LAST_WORDS;
use crate::role::Shared;
use crate::terminal::{Terminal, Window};

/// How long the run, the first frame and the client's close may each take to arrive.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 64 << 10;

/// Passes the one client of a console to the run.
pub(super) struct ClientSlot {
    sender: Mutex<Option<oneshot::Sender<Client>>>,
    receiver: Mutex<Option<oneshot::Receiver<Client>>>,
}

pub(super) struct Client {
    pub console: Console,
    pub started: oneshot::Sender<Streams>,
    /// Resolves when the client has disconnected.
    pub gone: oneshot::Receiver<()>,
}

/// The node's ends of a console's process.
pub(super) struct Streams {
    family: Arc<Family>,
    window: Option<Window>,
    stdin: Option<Writer>,
    stdout: Option<Reader>,
    stderr: Option<Reader>,
}

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

impl Default for ClientSlot {
    fn default() -> Self {
        let (sender, receiver) = oneshot::channel();
        Self { sender: Mutex::new(Some(sender)), receiver: Mutex::new(Some(receiver)) }
    }
}

impl ClientSlot {
    pub async fn take(&self) -> Option<Client> {
        let receiver = self.receiver.lock().await.take();
        receiver?.await.ok()
    }
}

impl Streams {
    pub fn of(family: &Arc<Family>, child: &mut Child, terminal: Option<Terminal>) -> Self {
        let mut streams = Self {
            family: Arc::clone(family),
            window: None,
            stdin: child.stdin.take().map(|pipe| Box::new(pipe) as Writer),
            stdout: child.stdout.take().map(|pipe| Box::new(pipe) as Reader),
            stderr: child.stderr.take().map(|pipe| Box::new(pipe) as Reader),
        };
        if let Some(Terminal { window, input, output }) = terminal {
            streams.window = Some(window);
            streams.stdin = Some(Box::new(input));
            streams.stdout = Some(Box::new(output));
        }
        streams
    }
}

type Frames = mpsc::Sender<Output>;

#[tracing::instrument(skip(shared, stream))]
pub(crate) async fn attach(
    shared: Arc<Shared>,
    id: InstanceId,
    stream: impl AsyncRead + AsyncWrite,
) {
    let (reader, mut writer) = tokio::io::split(stream);
    let (input, inputs) = mpsc::channel(1);
    let (frames, mut outputs) = mpsc::channel(4);
    let send = async {
        while let Some(output) = outputs.recv().await {
            writer.write_all(&run::frame(&output)).await?;
        }
        // Closing first could make a relay drop the last frames.
        sleep(HANDSHAKE_TIMEOUT).await;
        io::Result::Ok(())
    };
    let serve = async move {
        let last = serve(&shared, id, inputs, &frames).await;
        let _ = frames.send(last.map_or_else(Output::Refused, Output::Ended)).await;
    };
    let respond = async { tokio::try_join!(send, serve.map(Ok)).map(drop) };
    let ended = tokio::select! {
        ended = respond => ended,
        ended = receive(reader, input) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an attached client disconnected");
    }
}

/// Ends when the client disconnects. Frames that nobody takes are dropped.
async fn receive(
    mut reader: impl AsyncRead + Unpin,
    inputs: mpsc::Sender<Input>,
) -> io::Result<()> {
    loop {
        let length = reader.read_u32().await? as usize;
        if length > run::MAX_FRAME_BYTES {
            return Err(io::Error::other("the frame is too large"));
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).await?;
        let _ = inputs.send(encoding::decode(&body).map_err(io::Error::other)?).await;
    }
}

async fn serve(
    shared: &Shared,
    id: InstanceId,
    inputs: mpsc::Receiver<Input>,
    frames: &Frames,
) -> Result<RunResult, Failure> {
    let slot = timeout(HANDSHAKE_TIMEOUT, shared.runs.find(id)).await.ok().flatten();
    let slot = slot.ok_or_else(|| {
        Failure::new(Code::NotFound, format!("{} does not have run {id}", shared.config.node_name))
            .next("`ctl logs APP` shows the output of earlier runs")
    })?;
    if let Some(client) = &slot.client {
        return console(&slot, client, inputs, frames).await;
    }
    drop(inputs);
    follow(&slot, frames).await;
    Ok(ended(&slot).await)
}

async fn ended(slot: &Slot) -> RunResult {
    let mut progress = slot.progress.subscribe();
    loop {
        if let RunPhase::Ended(result) = slot.phase() {
            return result;
        }
        // The slot holds the sender.
        let _ = progress.changed().await;
    }
}

/// Replays the recent output, and follows it until the run has ended.
async fn follow(slot: &Slot, frames: &Frames) {
    let (mut progress, mut offset) = (slot.progress.subscribe(), 0);
    loop {
        let (chunk, has_ended) = {
            let progress = progress.borrow_and_update();
            (progress.read(&mut offset, CHUNK_BYTES), matches!(progress.phase, RunPhase::Ended(_)))
        };
        match (chunk.is_empty(), has_ended) {
            (false, _) => drop(frames.send(Output::Stdout(chunk)).await),
            (true, false) => drop(progress.changed().await),
            (true, true) => return,
        }
    }
}

async fn console(
    slot: &Slot,
    client: &ClientSlot,
    mut inputs: mpsc::Receiver<Input>,
    frames: &Frames,
) -> Result<RunResult, Failure> {
    let console = match timeout(HANDSHAKE_TIMEOUT, inputs.recv()).await {
        Ok(Some(Input::Start(console))) if !console.argv.is_empty() => console,
        _ => return Err(Failure::new(Code::Usage, "a console needs a command; use `ctl run`")),
    };
    let sender = client.sender.lock().await.take();
    let sender = sender.ok_or_else(|| {
        Failure::new(Code::Precondition, "a client is already attached to the run")
    })?;
    let ((started, streams), (_connected, gone)) = (oneshot::channel(), oneshot::channel());
    let _ = sender.send(Client { console, started, gone });
    let (stdin, queued) = mpsc::unbounded_channel();
    let (credit, target) = (Semaphore::new(run::STDIN_WINDOW_BYTES), OnceLock::new());
    let relay = async {
        let Streams { family, window, stdin, stdout, stderr } = tokio::select! {
            biased;
            Ok(streams) = streams => streams,
            result = ended(slot) => return result,
        };
        let _ = target.set((family, window));
        let input = async {
            feed(queued, &credit, stdin, frames).await;
            std::future::pending().await
        };
        let stdout = forward(stdout, Output::Stdout, slot, frames);
        let stderr = forward(stderr, Output::Stderr, slot, frames);
        tokio::select! {
            (result, (), ()) = async { tokio::join!(ended(slot), stdout, stderr) } => result,
            never = input => never,
        }
    };
    tokio::select! {
        result = relay => Ok(result),
        () = control(inputs, stdin, &credit, &target) => {
            Ok(RunResult::new(RunOutcome::Canceled, "it was interrupted before it started"))
        }
    }
}

/// Handles signals and resizes at once, and queues standard input within its window. Returns at a
/// signal that arrives before there is a process.
async fn control(
    mut inputs: mpsc::Receiver<Input>,
    stdin: mpsc::UnboundedSender<Bytes>,
    credit: &Semaphore,
    target: &OnceLock<(Arc<Family>, Option<Window>)>,
) {
    let mut stdin = Some(stdin);
    while let Some(input) = inputs.recv().await {
        match input {
            Input::Stdin(bytes) if !bytes.is_empty() => {
                // Waits only for a client that ignores the window.
                if let (Some(stdin), Ok(permit)) = (&stdin, credit.acquire_many(cost(&bytes)).await)
                {
                    permit.forget();
                    let _ = stdin.send(bytes);
                }
            }
            Input::StdinEof => stdin = None,
            Input::Resize(size) => {
                let window = target.get().and_then(|(_, window)| window.as_ref());
                drop(window.map(|window| window.resize(size)));
            }
            Input::Signal(number) => {
                let Some((family, _)) = target.get() else { return };
                if let Some(signal) = Signal::from_named_raw(number) {
                    let family = Arc::clone(family);
                    off_thread(move || family.signal_command(signal)).await;
                }
            }
            Input::Stdin(_) | Input::Start(_) => {}
        }
    }
}

fn cost(bytes: &Bytes) -> u32 {
    u32::try_from(bytes.len().min(run::STDIN_WINDOW_BYTES)).unwrap_or(u32::MAX)
}

/// Writes queued input to the process, and closes the pipe at its end.
async fn feed(
    mut queue: mpsc::UnboundedReceiver<Bytes>,
    credit: &Semaphore,
    pipe: Option<Writer>,
    frames: &Frames,
) {
    let Some(mut pipe) = pipe else { return };
    while let Some(bytes) = queue.recv().await {
        // Without acknowledgements the client stops reading its input.
        if pipe.write_all(&bytes).await.is_err() {
            return;
        }
        credit.add_permits(cost(&bytes) as usize);
        let _ = frames.send(Output::StdinAck(bytes.len())).await;
    }
}

/// Forwards output to its end. After the run, a process that has escaped may keep the stream
/// open, so silence ends it too.
async fn forward(source: Option<Reader>, wrap: fn(Bytes) -> Output, slot: &Slot, frames: &Frames) {
    let Some(mut source) = source else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut abandoned = pin!(async {
        ended(slot).await;
        sleep(LAST_WORDS).await;
    });
    loop {
        let count = tokio::select! {
            biased;
            count = tokio::task::unconstrained(source.read(&mut buffer)) => count.unwrap_or(0),
            () = &mut abandoned => 0,
        };
        if count == 0 || frames.send(wrap(Bytes::copy_from_slice(&buffer[..count]))).await.is_err()
        {
            return;
        }
    }
}
