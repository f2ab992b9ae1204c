//! A client's connection as bytes.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::encode::Output;
use super::frames::{FIRST_MAX, Frame, take_frame};
use super::reply::Refusal;

/// Room for what is read at once.
const READ: usize = 16 * 1024;
/// The same while a larger frame is on its way.
const READ_LARGE: usize = 128 * 1024;

/// Why there is no further frame.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The client went away, or the network broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// What it sent is refused: it is told so, and the connection ends.
    #[error("{}", .0.text)]
    Refused(Refusal),
}

impl From<Refusal> for WireError {
    fn from(refusal: Refusal) -> Self {
        WireError::Refused(refusal)
    }
}

/// The socket, and what was read from it.
pub struct Socket {
    pub stream: TcpStream,
    pub input: BytesMut,
}

impl Socket {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, input: BytesMut::new() }
    }

    /// Whether the input begins with the method frame of a `basic.publish`.
    pub fn has_publish_next(&self) -> bool {
        matches!(self.input[..], [1, _, _, _, _, _, _, 0, 60, 0, 40, ..])
    }

    /// Whether the client has closed the connection. Some of its data may be unread.
    pub fn is_closed(&self) -> bool {
        let ready = self.stream.ready(Interest::READABLE).now_or_never();
        matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
    }

    /// Waits until more has come, and reads it. It may be given up at any time.
    ///
    /// # Errors
    /// When the client has gone.
    pub async fn read(&mut self) -> io::Result<()> {
        fill(&self.stream, &mut self.input).await
    }

    /// Waits until something was read, or the socket takes more; says whether it was
    /// the first. It may be given up at any time.
    ///
    /// # Errors
    /// When the client has gone.
    pub async fn wait(&mut self, reads: bool, writes: bool) -> io::Result<bool> {
        let Socket { stream, input } = self;
        tokio::select! {
            read = fill(stream, input), if reads => read.map(|()| true),
            writable = stream.writable(), if writes => writable.map(|()| false),
            else => std::future::pending().await,
        }
    }

    /// Sends what the socket takes at once, and says whether that was anything.
    ///
    /// # Errors
    /// When the client has gone.
    pub fn send(&self, output: &mut Output) -> io::Result<bool> {
        let before = output.len();
        while !output.is_empty() {
            match self.stream.try_write(output.waiting()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => output.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(output.len() < before)
    }

    /// Sends everything.
    ///
    /// # Errors
    /// When the client has gone.
    pub async fn flush(&self, output: &mut Output) -> io::Result<()> {
        while !output.is_empty() {
            if !self.send(output)? {
                self.stream.writable().await?;
            }
        }
        Ok(())
    }

    /// The next frame, before the size of frames is agreed.
    ///
    /// # Errors
    /// When the client has gone, or sends what is none.
    pub async fn frame(&mut self) -> Result<Frame, WireError> {
        loop {
            if let Some(frame) = take_frame(&mut self.input, FIRST_MAX)? {
                return Ok(frame);
            }
            self.read().await?;
        }
    }
}

/// Reads what has come. Until then no buffer is held.
async fn fill(stream: &TcpStream, input: &mut BytesMut) -> io::Result<()> {
    if input.is_empty() {
        *input = BytesMut::new();
    }
    loop {
        stream.readable().await?;
        input.reserve(if input.len() >= READ { READ_LARGE } else { READ });
        match stream.try_read_buf(input) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Tells a client of the end of its connection, and waits until it knows.
pub async fn part(socket: &mut Socket, output: &mut Output) {
    if socket.flush(output).await.is_err() {
        return;
    }
    // Dropping a socket with bytes that were not read would take back what was told.
    loop {
        socket.input.clear();
        if socket.read().await.is_err() {
            return;
        }
    }
}

/// Gives signs of life to a client that waits for an answer. Returns when it has gone.
pub async fn keep_alive(socket: &Socket, heartbeat: Option<Duration>) {
    let Some(heartbeat) = heartbeat else {
        return std::future::pending().await;
    };
    let mut output = Output::default();
    loop {
        tokio::time::sleep(heartbeat / 2).await;
        output.heartbeat();
        if socket.flush(&mut output).await.is_err() {
            return;
        }
    }
}
