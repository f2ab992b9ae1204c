//! A download that is retried after a temporary error, and resumed after a broken connection.

use std::io::{self, Read};
use std::time::Duration;

use http::StatusCode;

use super::{Registry, RegistryError, Response};
use crate::ImageError;

/// Retries in a row that bring no new bytes. The pull's deadline limits the others.
const MAX_RETRIES: u32 = 4;
/// A registry that demands a longer pause is not waited for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

pub(super) struct Download<'a> {
    registry: &'a mut Registry,
    path: String,
    response: Option<Response>,
    /// The number of bytes that have been returned.
    offset: u64,
    retries: u32,
}

impl<'a> Download<'a> {
    pub fn new(registry: &'a mut Registry, path: String) -> Self {
        Self { registry, path, response: None, offset: 0, retries: 0 }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let mut response = self.response.take().map_or_else(|| self.request(), Ok)?;
        let count = response.read(buffer).map_err(ImageError::from_read)?;
        (self.response, self.retries) = (Some(response), 0);
        self.offset += count as u64;
        Ok(count)
    }

    fn request(&mut self) -> Result<Response, ImageError> {
        let mut response = self.registry.get(&self.path, self.offset)?;
        if response.status != StatusCode::PARTIAL_CONTENT {
            let mut known = response.by_ref().take(self.offset);
            io::copy(&mut known, &mut io::sink()).map_err(ImageError::from_read)?;
        }
        Ok(response)
    }

    /// The pause before the next attempt, or `None` if the error is final.
    fn retry_delay(&self, error: &ImageError) -> Option<Duration> {
        let ImageError::Registry(error) = error else { return None };
        let backoff = self.registry.retry_delay * (1 << self.retries);
        let delay = match error {
            RegistryError::Connection { .. } | RegistryError::Timeout(_) => backoff,
            RegistryError::Status { status, retry_after, .. }
                if matches!(status.as_u16(), 408 | 429 | 500..) =>
            {
                backoff.max(retry_after.unwrap_or_default())
            }
            _ => return None,
        };
        (self.retries < MAX_RETRIES && delay <= MAX_RETRY_AFTER).then_some(delay)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let error = match self.try_read(buffer) {
                Ok(count) => return Ok(count),
                Err(error) => error,
            };
            let Some(delay) = self.retry_delay(&error) else { return Err(io::Error::other(error)) };
            self.retries += 1;
            std::thread::sleep(delay);
        }
    }
}
