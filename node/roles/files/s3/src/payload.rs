//! A signed request's body: decoded, and verified against all that the client claims about it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use md5::{Digest, Md5};
use ring::digest::{Context, SHA256};
use rung_bucket::{Bucket, BucketError, MAX_PART_BYTES, Staged};
use rung_sigv4::{UNSIGNED_PAYLOAD, hex};

use crate::auth::{CONTENT_SHA256, Signature};
use crate::checksum::{Checksum, ContentMd5, Verifier, wrong_trailer};
use crate::chunked::{Decoder, SignatureChain};
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::request::{Request, decimal};

/// Enough for 10,000 parts with checksums, or 1,000 long keys.
const MAX_XML_BYTES: usize = 4 << 20;

pub struct Payload<'a> {
    body: &'a mut RequestBody,
    /// Received, but not decoded yet.
    input: Bytes,
    decoder: Option<Box<Decoder>>,
    /// The decoded length that the client has announced.
    length: Option<u64>,
    received: u64,
    sha256: Option<(&'a str, Box<Context>)>,
    md5: ContentMd5,
    verifier: Option<Verifier>,
    checksum: Option<Checksum>,
}

impl<'a> Payload<'a> {
    pub fn new(
        request: &'a Request,
        signature: &Signature<'_>,
        body: &'a mut RequestBody,
    ) -> Result<Self> {
        let (mut decoder, mut sha256) = (None, None);
        match request.header(CONTENT_SHA256).unwrap_or(UNSIGNED_PAYLOAD) {
            UNSIGNED_PAYLOAD => {}
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => decoder = Some(Box::new(Decoder::new(None))),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
                decoder = Some(Box::new(Decoder::new(Some(SignatureChain {
                    key: Arc::clone(&signature.key),
                    timestamp: signature.timestamp.clone(),
                    previous: signature.value.clone(),
                }))));
            }
            hash if hash.len() == 64 => sha256 = Some((hash, Box::new(Context::new(&SHA256)))),
            _ => {
                return Err(Code::InvalidArgument.because(
                    "x-amz-content-sha256 must be a SHA-256, UNSIGNED-PAYLOAD or a STREAMING value",
                ));
            }
        }
        let encoding = request.header("content-encoding").unwrap_or_default();
        if decoder.is_none() && encoding.contains("aws-chunked") {
            let message = "aws-chunked needs a STREAMING value in x-amz-content-sha256";
            return Err(Code::InvalidRequest.because(message));
        }
        let length = match decoder {
            Some(_) => request.header("x-amz-decoded-content-length").and_then(decimal),
            None => body.length(),
        };
        let md5 = ContentMd5::from_headers(&request.headers)?;
        let verifier = Verifier::from_headers(&request.headers)?;
        let (input, received, checksum) = (Bytes::new(), 0, None);
        Ok(Self { body, input, decoder, length, received, sha256, md5, verifier, checksum })
    }

    /// Streams the body into the bucket. The result is verified and may be committed.
    pub async fn stage(mut self, bucket: &dyn Bucket) -> Result<(Staged, Option<Checksum>)> {
        let length = self.length.ok_or_else(|| {
            Code::MissingContentLength.because(
                "an upload needs Content-Length, or x-amz-decoded-content-length with aws-chunked",
            )
        })?;
        if length > MAX_PART_BYTES {
            return Err(BucketError::TooLarge.into());
        }
        let mut failure = None;
        let pieces = stream::try_unfold(&mut self, |payload| async move {
            Ok(payload.next().await?.map(|piece| (piece, payload)))
        });
        let pieces = pieces.map(|piece: Result<Bytes>| {
            piece.map_err(|error| BucketError::Body(failure.insert(error).to_string()))
        });
        let staged = bucket.stage(length, pieces.boxed()).await;
        let staged = failure.map_or_else(|| staged.map_err(S3Error::from), Err)?;
        self.finish()?;
        self.md5.verify(staged.md5)?;
        Ok((staged, self.checksum))
    }

    /// Reads a body that holds an XML document or nothing.
    pub async fn collect(mut self) -> Result<Vec<u8>> {
        let too_long = || Code::MaxMessageLengthExceeded.because("an XML body is limited to 4 MiB");
        if self.length.is_some_and(|length| length > MAX_XML_BYTES as u64) {
            return Err(too_long());
        }
        let mut bytes = Vec::new();
        while let Some(piece) = self.next().await? {
            if bytes.len() + piece.len() > MAX_XML_BYTES {
                return Err(too_long());
            }
            bytes.extend_from_slice(&piece);
        }
        self.md5.verify(Md5::digest(&bytes).into())?;
        Ok(bytes)
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            let piece = match &mut self.decoder {
                Some(decoder) => decoder.decode(&mut self.input)?,
                None => Some(std::mem::take(&mut self.input)).filter(|input| !input.is_empty()),
            };
            if let Some(piece) = piece {
                return self.update(&piece).map(|()| Some(piece));
            }
            match self.body.next().await? {
                Some(input) => self.input = input,
                None => return self.finish().map(|()| None),
            }
        }
    }

    fn update(&mut self, piece: &[u8]) -> Result<()> {
        self.received += piece.len() as u64;
        if self.length.is_some_and(|length| self.received > length) {
            return Err(wrong_length());
        }
        if let Some((_, hash)) = &mut self.sha256 {
            hash.update(piece);
        }
        if let Some(verifier) = &mut self.verifier {
            verifier.update(piece);
        }
        Ok(())
    }

    /// Runs the checks that are still outstanding.
    fn finish(&mut self) -> Result<()> {
        let trailer = self.decoder.take().map(|decoder| decoder.finish()).transpose()?.flatten();
        if self.length.is_some_and(|length| self.received != length) {
            return Err(wrong_length());
        }
        if let Some((expected, hash)) = self.sha256.take()
            && !hex(hash.finish().as_ref()).eq_ignore_ascii_case(expected)
        {
            let message = "x-amz-content-sha256 does not match the received body";
            return Err(Code::XAmzContentSHA256Mismatch.because(message));
        }
        match self.verifier.take() {
            Some(verifier) => self.checksum = Some(verifier.verify(trailer)?),
            None if trailer.is_some() => return Err(wrong_trailer()),
            None => {}
        }
        Ok(())
    }
}

fn wrong_length() -> S3Error {
    Code::IncompleteBody.because("the body does not have the announced length")
}
