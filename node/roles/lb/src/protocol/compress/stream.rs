//! Compresses a response body between the instance's connection and its read buffer.

use std::io;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use rung_budget::{Budget, Permit, Tenant};
use rung_compress::{Coding, Encoder};
use tokio::io::AsyncRead;

use crate::protocol::body::{BodyDecoder, BodyFraming};
use crate::protocol::buffer::ReadBuffer;
use crate::protocol::head::BodyLength;

/// Responses that a process compresses at once. An encoder takes less than 1 MiB.
const MAX_ENCODERS: u64 = 292;
static ENCODERS: LazyLock<Arc<Budget>> =
    LazyLock::new(|| Budget::new("encoders", "", MAX_ENCODERS));

/// Reads the instance's body, and produces the body that a compressing instance would have sent.
pub(crate) struct Compressor {
    /// Bytes from the instance, with their framing.
    raw: ReadBuffer,
    decoder: BodyDecoder,
    encoder: Encoder,
    framing: BodyFraming,
    has_unflushed_input: bool,
    is_finished: bool,
    _permit: Permit,
}

impl Compressor {
    /// Takes over the contents of `input`. `None` if too many responses are being compressed.
    pub fn new(
        coding: Coding,
        length: BodyLength,
        input: &mut ReadBuffer,
        tenant: Tenant,
    ) -> Option<Box<Self>> {
        let permit = ENCODERS.try_take(tenant, 1).ok()?;
        let (known, framing) = match length {
            BodyLength::Known(bytes) => (Some(bytes), BodyFraming::Chunked),
            // The cache must still see that it cannot verify the end of such a body.
            BodyLength::UntilClose => (None, BodyFraming::Plain),
            BodyLength::Chunked | BodyLength::Empty => (None, BodyFraming::Chunked),
        };
        let encoder = Encoder::new(coding, known).ok()?;
        Some(Box::new(Self {
            raw: std::mem::take(input),
            decoder: BodyDecoder::new(length),
            encoder,
            framing,
            has_unflushed_input: false,
            is_finished: false,
            _permit: permit,
        }))
    }

    /// How the end of the compressed body is marked.
    pub fn output_length(&self) -> BodyLength {
        match self.framing {
            BodyFraming::Plain => BodyLength::UntilClose,
            BodyFraming::Chunked => BodyLength::Chunked,
        }
    }

    /// Like [`ReadBuffer::poll_fill`]: appends to `out`, and returns 0 at the end of the stream.
    pub fn poll_fill<S: AsyncRead + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut S,
        out: &mut ReadBuffer,
    ) -> Poll<io::Result<usize>> {
        while !self.is_finished {
            self.encode_buffered()?;
            if self.decoder.is_done() {
                return Poll::Ready(self.finish(out));
            }
            if !self.encoder.output().is_empty() {
                return Poll::Ready(Ok(self.emit(out)));
            }
            match self.raw.poll_fill(cx, stream)? {
                Poll::Ready(0) if self.decoder.may_end_by_close() => {
                    return Poll::Ready(self.finish(out));
                }
                // The body is cut off, so the compressed one must not look complete either.
                Poll::Ready(0) => break,
                Poll::Ready(_) => {}
                // The instance pauses: the client gets what it has sent so far.
                Poll::Pending if self.has_unflushed_input => {
                    self.has_unflushed_input = false;
                    self.encoder.flush()?;
                }
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(Ok(0))
    }

    fn encode_buffered(&mut self) -> io::Result<()> {
        while !self.raw.is_empty() && !self.decoder.is_done() {
            let step = self.decoder.decode(self.raw.filled()).map_err(io::Error::other)?;
            self.encoder.write(&self.raw.filled()[step.skip..step.skip + step.data])?;
            self.has_unflushed_input |= step.data > 0;
            self.raw.consume(step.skip + step.data);
        }
        Ok(())
    }

    fn emit(&mut self, out: &mut ReadBuffer) -> usize {
        let mut framed = Vec::with_capacity(self.encoder.output().len() + 32);
        self.framing.write(self.encoder.output(), &mut framed);
        self.encoder.output().clear();
        if self.is_finished {
            self.framing.finish(&mut framed);
            // Bytes after the body keep the connection from being reused.
            framed.extend_from_slice(self.raw.filled());
        }
        out.push(&framed);
        framed.len()
    }

    fn finish(&mut self, out: &mut ReadBuffer) -> io::Result<usize> {
        self.encoder.finish()?;
        self.is_finished = true;
        Ok(self.emit(out))
    }
}
