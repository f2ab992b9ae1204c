//! A minimal S3 client: PUT, GET and DELETE over plain HTTP, with Signature Version 4.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use ring::{digest, hmac};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::database::Error;
use crate::variable;

/// How long requests are retried, for example during a failover.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

type AttemptError = Box<dyn std::error::Error + Send + Sync>;

/// Keys are sent as they are, so they must not need percent-encoding.
pub struct Bucket {
    name: String,
    /// The `Host` header, and the same with its port.
    host: String,
    address: String,
    region: String,
    access_key: String,
    secret_key: String,
}

impl Bucket {
    /// Returns `None` if `FILES_BUCKET` is not set.
    pub fn from_env() -> Result<Option<Bucket>, String> {
        let Ok(name) = variable("FILES_BUCKET") else { return Ok(None) };
        let endpoint = variable("AWS_ENDPOINT_URL")?.parse::<Uri>().ok();
        let endpoint = endpoint.filter(|url| url.scheme_str() == Some("http"));
        let Some(authority) = endpoint.as_ref().and_then(Uri::authority) else {
            return Err("AWS_ENDPOINT_URL must be an http:// URL; this example has no TLS".into());
        };
        Ok(Some(Bucket {
            name,
            host: authority.to_string(),
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80)),
            region: variable("AWS_REGION")?,
            access_key: variable("AWS_ACCESS_KEY_ID")?,
            secret_key: variable("AWS_SECRET_ACCESS_KEY")?,
        }))
    }

    pub async fn put(&self, key: &str, media_type: &str, body: Bytes) -> Result<(), Error> {
        self.request(Method::PUT, key, Some(media_type), body).await.map(drop)
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        self.request(Method::GET, key, None, Bytes::new()).await
    }

    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        self.request(Method::DELETE, key, None, Bytes::new()).await.map(drop)
    }

    /// Returns the response body, or `None` for a missing key. A key is never reused for other
    /// bytes, so every request is safe to retry.
    async fn request(
        &self,
        method: Method,
        key: &str,
        media_type: Option<&str>,
        body: Bytes,
    ) -> Result<Option<Bytes>, Error> {
        let deadline = Instant::now() + RETRY_PERIOD;
        loop {
            let attempt = self.attempt(&method, key, media_type, body.clone());
            let problem = match timeout(ATTEMPT_TIMEOUT, attempt).await {
                Ok(Ok((status, body))) if status.is_success() => return Ok(Some(body)),
                Ok(Ok((status, body))) => {
                    let text = String::from_utf8_lossy(&body);
                    if method != Method::PUT && text.contains("<Code>NoSuchKey</Code>") {
                        return Ok(None);
                    }
                    if !status.is_server_error() {
                        return Err(Error::Bucket(format!("{status}: {text}")));
                    }
                    format!("{status}: {text}")
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no response in time".to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(Error::Bucket(problem));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(
        &self,
        method: &Method,
        key: &str,
        media_type: Option<&str>,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), AttemptError> {
        let path = format!("/{}/{key}", self.name);
        let time = timestamp(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
        let hash = sha256(&body);
        let mut request = Request::builder()
            .method(method)
            .uri(&path)
            .header("authorization", self.authorization(method, &path, &hash, &time))
            .header("host", &self.host)
            .header("x-amz-content-sha256", hash)
            .header("x-amz-date", time);
        if let Some(media_type) = media_type {
            request = request.header("content-type", media_type);
        }
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let exchange = async move {
            let response = sender.send_request(request.body(Full::new(body))?).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
            Ok::<_, AttemptError>((status, body.to_bytes()))
        };
        // The connection closes once `sender` is dropped, and reports its errors there too.
        tokio::join!(exchange, connection).0
    }

    fn authorization(&self, method: &Method, path: &str, hash: &str, time: &str) -> String {
        let Bucket { host, region, access_key, secret_key, .. } = self;
        let headers = format!("host:{host}\nx-amz-content-sha256:{hash}\nx-amz-date:{time}\n");
        let canonical = format!("{method}\n{path}\n\n{headers}\n{SIGNED_HEADERS}\n{hash}");
        let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let key = scope.split('/').fold(format!("AWS4{secret_key}").into_bytes(), sign);
        format!(
            "AWS4-HMAC-SHA256 Credential={access_key}/{scope}, SignedHeaders={SIGNED_HEADERS}, \
             Signature={}",
            hex(&sign(key, &text))
        )
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats seconds since 1970 like `20130524T000000Z`.
fn timestamp(seconds: u64) -> String {
    let (mut year, mut month, mut day) = (1970u64, 1, seconds / 86_400);
    loop {
        let is_leap =
            year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
        let length = match month {
            2 => 28 + u64::from(is_leap),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < length {
            break;
        }
        day -= length;
        (year, month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    }
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year}{month:02}{:02}T{hour:02}{minute:02}{second:02}Z", day + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_calendar() {
        assert_eq!(timestamp(0), "19700101T000000Z");
        assert_eq!(timestamp(1_709_251_199), "20240229T235959Z");
        assert_eq!(timestamp(4_107_542_400), "21000301T000000Z");
    }
}
