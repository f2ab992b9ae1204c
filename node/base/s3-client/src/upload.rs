//! Uploads of any size. At most two parts are in memory: one is sent while the next is read.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use md5::{Digest, Md5};
use quick_xml::escape::escape;

use crate::request::Request;
use crate::{Attributes, Client, ErrorKind, S3Error, xml};

const MIN_PART_BYTES: u64 = 8 << 20;
const MAX_PARTS: usize = 10_000;
const READ_BYTES: u64 = 1 << 20;
const ABORT_TIMEOUT: Duration = Duration::from_secs(20);

/// The bytes of an upload.
pub trait Source: Send {
    /// The next bytes, or `None` at the end.
    fn read(&mut self) -> impl Future<Output = io::Result<Option<Bytes>>> + Send;
}

/// Reads from a blocking reader on blocking threads.
pub struct ReaderSource(Option<Box<dyn Read + Send>>);

impl ReaderSource {
    pub fn new(reader: Box<dyn Read + Send>) -> Self {
        Self(Some(reader))
    }
}

impl Source for ReaderSource {
    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut reader) = self.0.take() else { return Ok(None) };
        let read = tokio::task::spawn_blocking(move || {
            let mut chunk = Vec::new();
            let count = reader.by_ref().take(READ_BYTES).read_to_end(&mut chunk)?;
            io::Result::Ok((chunk, (count as u64 == READ_BYTES).then_some(reader)))
        });
        let (chunk, reader) = read.await??;
        self.0 = reader;
        Ok(Some(chunk.into()))
    }
}

impl Client {
    /// Stores all of `source` and returns its length. After an error the key is unchanged, unless
    /// only the final response was lost. `size_hint` selects the part size.
    pub async fn upload(
        &self,
        key: &str,
        attributes: &Attributes,
        size_hint: Option<u64>,
        source: impl Source,
    ) -> Result<u64, S3Error> {
        let mut parts =
            Splitter { source, size_hint, pending: Bytes::new(), count: 0, done: false };
        let first = parts.next().await?;
        if parts.done {
            let size = first.len() as u64;
            return self.put(key, attributes, first).await.map(|()| size);
        }
        let create = Request::object(Method::POST, key)?.query(&[("uploads", "")]);
        let id = xml::upload_id(&self.call(&create.headers(attributes)).await?.1)?;
        let abort = Request::object(Method::DELETE, key)?.query(&[("uploadId", &id)]);
        let mut guard = AbortOnDrop(Some((self.clone(), abort)));
        let upload = Multipart { client: self, key, id: &id };
        let result = Box::pin(upload.run(first, &mut parts)).await;
        if let Some((client, abort)) = guard.0.take().filter(|_| result.is_err()) {
            client.abort(abort).await;
        }
        result
    }

    async fn abort(self, request: Request) {
        if !matches!(tokio::time::timeout(ABORT_TIMEOUT, self.call(&request)).await, Ok(Ok(_))) {
            tracing::warn!("could not abort a multipart upload; its parts remain in the bucket");
        }
    }
}

/// Aborts the upload of a cancelled future, because services charge for abandoned parts.
struct AbortOnDrop(Option<(Client, Request)>);

impl Drop for AbortOnDrop {
    #[allow(clippy::disallowed_methods, reason = "one request with a deadline; drop cannot wait")]
    fn drop(&mut self) {
        if let Some((client, request)) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(client.abort(request));
        }
    }
}

/// Some services require parts of equal size, so they grow only when the 10,000 that are allowed
/// might run out. Without a hint, that is after 23 GiB, and they reach 5 TiB.
fn part_size(index: usize, size_hint: Option<u64>) -> u64 {
    match size_hint {
        Some(size) => (size / 9000).next_multiple_of(1 << 20).max(MIN_PART_BYTES),
        None => MIN_PART_BYTES << (index.saturating_sub(2200) / 800).min(9),
    }
}

struct Splitter<S> {
    source: S,
    size_hint: Option<u64>,
    pending: Bytes,
    count: usize,
    done: bool,
}

impl<S: Source> Splitter<S> {
    /// The next part; empty at the end.
    async fn next(&mut self) -> Result<Bytes, S3Error> {
        let size = usize::try_from(part_size(self.count, self.size_hint)).unwrap_or(usize::MAX);
        let mut part = Vec::with_capacity(if self.count > 0 && !self.done { size } else { 0 });
        self.count += 1;
        while part.len() < size && !self.done {
            if self.pending.is_empty() {
                let chunk = self.source.read().await;
                let chunk = chunk.map_err(|error| S3Error::new(ErrorKind::Source, error))?;
                (self.done, self.pending) = (chunk.is_none(), chunk.unwrap_or_default());
            }
            let length = self.pending.len().min(size - part.len());
            part.extend_from_slice(&self.pending.split_to(length));
        }
        Ok(part.into())
    }
}

struct Multipart<'a> {
    client: &'a Client,
    key: &'a str,
    id: &'a str,
}

struct StoredPart {
    etag: String,
    md5: [u8; 16],
    bytes: usize,
}

impl Multipart<'_> {
    async fn run(&self, first: Bytes, parts: &mut Splitter<impl Source>) -> Result<u64, S3Error> {
        let (mut part, mut stored, mut size) = (first, Vec::new(), 0);
        while !part.is_empty() {
            if stored.len() == MAX_PARTS {
                return Err(S3Error::new(ErrorKind::Source, "it exceeds 10,000 parts"));
            }
            size += part.len() as u64;
            let (sent, next) = tokio::try_join!(self.send(stored.len() + 1, part), parts.next())?;
            stored.push(sent);
            part = next;
        }
        self.complete(&stored).await.map(|()| size)
    }

    async fn send(&self, number: usize, body: Bytes) -> Result<StoredPart, S3Error> {
        let request = Request::object(Method::PUT, self.key)?
            .query(&[("partNumber", &number.to_string()), ("uploadId", self.id)]);
        let bytes = body.len();
        let request = request.body(body).await?;
        let (headers, _) = self.client.call(&request).await?;
        let etag = headers.get("etag").and_then(|etag| etag.to_str().ok());
        let etag = etag.ok_or_else(|| S3Error::new(ErrorKind::Protocol, "a part has no ETag"))?;
        Ok(StoredPart { etag: etag.to_owned(), md5: request.md5, bytes })
    }

    async fn complete(&self, parts: &[StoredPart]) -> Result<(), S3Error> {
        let mut body = String::from("<CompleteMultipartUpload>");
        for (index, part) in parts.iter().enumerate() {
            let (number, etag) = (index + 1, escape(&part.etag));
            body += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        body += "</CompleteMultipartUpload>";
        let request = Request::object(Method::POST, self.key)?
            .query(&[("uploadId", self.id)])
            .header("content-type", "application/xml");
        match self.client.call(&request.body(body.into()).await?).await {
            Ok((_, body)) => xml::completed(&body),
            // An earlier attempt may have succeeded and lost its response.
            Err(error) if error.kind == ErrorKind::NoSuchUpload => {
                if self.is_stored(parts).await == Ok(true) { Ok(()) } else { Err(error) }
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the object consists of these parts.
    async fn is_stored(&self, parts: &[StoredPart]) -> Result<bool, S3Error> {
        let digests: Vec<u8> = parts.iter().flat_map(|part| part.md5).collect();
        let etag = format!("\"{}-{}\"", rung_sigv4::hex(&Md5::digest(digests)), parts.len());
        if self.client.head(self.key).await?.etag == Some(etag) {
            return Ok(true);
        }
        // Under SSE-KMS an ETag is not derived from MD5, so only the contents can decide.
        let (mut download, mut pending) = (self.client.get(self.key).await?, Vec::new());
        for part in parts {
            while pending.len() < part.bytes {
                let Some(chunk) = download.chunk().await? else { return Ok(false) };
                pending.extend_from_slice(&chunk);
            }
            let rest = pending.split_off(part.bytes);
            let body = std::mem::replace(&mut pending, rest);
            let md5 = tokio::task::spawn_blocking(move || <[u8; 16]>::from(Md5::digest(body)));
            if md5.await.ok() != Some(part.md5) {
                return Ok(false);
            }
        }
        Ok(pending.is_empty() && download.chunk().await?.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_small_at_first_and_reach_terabytes() {
        let capacity = |hint| (0..MAX_PARTS).map(|index| part_size(index, hint)).sum::<u64>();
        assert!(capacity(None) >= 5 << 40);
        assert_eq!(part_size(2999, None), MIN_PART_BYTES);
        assert!(part_size(MAX_PARTS, None) <= 5 << 30);
        for size in [0, 1 << 30, 80_001 << 20, 5 << 40] {
            assert!(capacity(Some(size)) >= size, "{size}");
            assert_eq!(part_size(0, Some(size)), part_size(MAX_PARTS, Some(size)));
        }
    }
}
