//! Downloads that continue after a broken connection.

use std::io;

use bytes::Bytes;
use http::{Method, StatusCode};

use crate::request::{Request, Response, Retries};
use crate::{Client, ErrorKind, ObjectInfo, S3Error, Source};

/// The progress after which earlier failures no longer count against the retry limit.
const RETRY_RESET_BYTES: u64 = 64 << 10;

/// The body of one version of an object.
pub struct Download {
    pub info: ObjectInfo,
    client: Client,
    key: String,
    /// `None` at the end and after a failure.
    response: Option<Response>,
    offset: u64,
    retries: Retries,
    /// The offset at which `retries` was last reset.
    reset_at: u64,
}

impl Client {
    pub async fn get(&self, key: &str) -> Result<Download, S3Error> {
        let mut retries = Retries::default();
        let response = self.open(&Request::object(Method::GET, key)?, &mut retries).await?;
        Ok(Download {
            info: ObjectInfo::from_headers(&response.headers),
            client: self.clone(),
            key: key.to_owned(),
            response: Some(response),
            offset: 0,
            retries,
            reset_at: 0,
        })
    }

    async fn open(&self, request: &Request, retries: &mut Retries) -> Result<Response, S3Error> {
        loop {
            match Box::pin(self.send(request, retries)).await {
                Ok(response) => return Ok(response),
                Err(error) => retries.wait(self, error).await?,
            }
        }
    }
}

impl Download {
    /// The next bytes, or `None` at the end. Must not be called again after an error.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, S3Error> {
        while let Some(mut response) = self.response.take() {
            match response.chunk().await {
                Ok(Some(chunk)) => {
                    self.offset += chunk.len() as u64;
                    self.response = Some(response);
                    return Ok(Some(chunk));
                }
                Ok(None) => self.client.0.pool.put(response.connection),
                Err(error) => {
                    drop(response);
                    self.response = Some(self.resume(error).await?);
                }
            }
        }
        if let Some(size) = self.info.size.filter(|size| *size != self.offset) {
            let detail = format!("received {} of {size} bytes", self.offset);
            return Err(S3Error::new(ErrorKind::Protocol, detail));
        }
        Ok(None)
    }

    async fn resume(&mut self, error: S3Error) -> Result<Response, S3Error> {
        // Without an ETag, the rest could come from another version.
        let Some(etag) = self.info.etag.clone() else { return Err(error) };
        if self.offset - self.reset_at >= RETRY_RESET_BYTES {
            (self.retries, self.reset_at) = (Retries::default(), self.offset);
        }
        self.retries.wait(&self.client, error).await?;
        let request = Request::object(Method::GET, &self.key)?
            .header("range", &format!("bytes={}-", self.offset))
            .header("if-match", &etag);
        let response = self.client.open(&request, &mut self.retries).await?;
        let header = |name: &str| response.headers.get(name).and_then(|it| it.to_str().ok());
        if header("etag").is_some_and(|current| current != etag) {
            return Err(S3Error::new(ErrorKind::Changed, "its ETag differs"));
        }
        let start = format!("bytes {}-", self.offset);
        let continues = response.status == StatusCode::PARTIAL_CONTENT
            && header("content-range").is_some_and(|range| range.starts_with(&start));
        if !continues && self.offset > 0 {
            return Err(S3Error::new(ErrorKind::Protocol, "it ignored the requested range"));
        }
        Ok(response)
    }
}

impl Source for Download {
    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        self.chunk().await.map_err(io::Error::other)
    }
}
