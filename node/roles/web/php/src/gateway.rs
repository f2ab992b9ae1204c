//! Runs one request on php-fpm.

use std::io::{self, ErrorKind, Read, Seek, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{COOKIE, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Request, StatusCode};
use tempfile::SpooledTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use crate::fastcgi::{self, MAX_CONTENT_BYTES, ProtocolError, Record};
use crate::fpm::Fpm;
use crate::route::{Script, Site};
use crate::server::{Response, plain};

/// A backstop. The load balancer applies the app's `idle_timeout` and closes the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Longer than a load balancer waits for its probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Bodies up to this size are read first, so that a slow client does not occupy a worker.
const BUFFERED_BODY_BYTES: usize = 128 * 1024;

/// The two ends of an HTTP connection.
#[derive(Clone, Copy)]
pub(crate) struct Peers {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

pub(crate) struct Gateway {
    pub site: Arc<Site>,
    pub sandboxes_uploads: bool,
    socket: PathBuf,
    spool_dir: PathBuf,
    upload_limit: u64,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The client's fault, which is not logged.
    #[error("{0}")]
    Rejected(StatusCode),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

enum RequestBody {
    Streamed(Incoming),
    Spooled(SpooledTempFile),
}

impl Gateway {
    pub fn new(site: Site, fpm: &Fpm, sandboxes_uploads: bool) -> Gateway {
        let (socket, spool_dir) = (fpm.socket.clone(), fpm.dir.path().to_owned());
        Gateway {
            site: Arc::new(site),
            sandboxes_uploads,
            socket,
            spool_dir,
            upload_limit: fpm.upload_limit,
        }
    }

    pub async fn run(&self, script: &Script, peers: Peers, request: Request<Incoming>) -> Response {
        let failure = match self.exchange(script, peers, request).await {
            Ok(response) => return response,
            Err(Failure::Rejected(status)) => return plain(status),
            Err(failure) => failure,
        };
        let (status, cause) = match &failure {
            Failure::Io(error) if error.kind() == ErrorKind::WouldBlock => {
                let cause = "too many requests are waiting for a worker; raise WEB_CONCURRENCY";
                (StatusCode::SERVICE_UNAVAILABLE, cause.to_owned())
            }
            Failure::Io(error) if error.kind() == ErrorKind::TimedOut => {
                (StatusCode::GATEWAY_TIMEOUT, failure.to_string())
            }
            _ => (StatusCode::BAD_GATEWAY, failure.to_string()),
        };
        eprintln!("rung: the request for {:?} failed: {cause}", script.path);
        plain(status)
    }

    /// Returns once a worker has been free. It closes a connection that has no request.
    pub async fn wait_for_worker(&self) {
        let closed = async {
            let mut socket = UnixStream::connect(&self.socket).await?;
            socket.shutdown().await?;
            socket.read(&mut [0]).await
        };
        let _ = timeout(PROBE_TIMEOUT, closed).await;
    }

    async fn exchange(
        &self,
        script: &Script,
        peers: Peers,
        request: Request<Incoming>,
    ) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let (length, body) = match body.size_hint().exact() {
            Some(length) if length > BUFFERED_BODY_BYTES as u64 => {
                (length, RequestBody::Streamed(body))
            }
            _ => self.spool(body).await?,
        };
        let mut params = self.script_params(script);
        params.extend(request_params(&head, peers, length));
        let begin = fastcgi::begin_request(&params)
            .ok_or(Failure::Rejected(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE))?;
        let (socket, writer) = idle(UnixStream::connect(&self.socket)).await??.into_split();
        // A script may respond before it has read the body. The reader reports any failure.
        #[allow(clippy::disallowed_methods, reason = "a data plane, in the app's own process")]
        tokio::spawn(send(writer, begin, body));
        Output { socket, buffer: BytesMut::new() }.into_response().await
    }

    /// PHP reads only `CONTENT_LENGTH` bytes, so a chunked body must be measured first.
    async fn spool(&self, mut body: Incoming) -> Result<(u64, RequestBody), Failure> {
        let mut file = SpooledTempFile::new_in(BUFFERED_BODY_BYTES, &self.spool_dir);
        let mut length = 0;
        while let Some(frame) = idle(body.frame()).await? {
            let frame = frame.map_err(|_| Failure::Rejected(StatusCode::BAD_REQUEST))?;
            let data = frame.into_data().unwrap_or_default();
            length += data.len() as u64;
            if length > self.upload_limit.max(BUFFERED_BODY_BYTES as u64) {
                return Err(Failure::Rejected(StatusCode::PAYLOAD_TOO_LARGE));
            }
            file.write_all(&data)?;
        }
        file.rewind()?;
        Ok((length, RequestBody::Spooled(file)))
    }

    fn script_params(&self, script: &Script) -> Vec<(String, Vec<u8>)> {
        let root = self.site.root.as_os_str().as_bytes();
        let name = [b"/", script.path.as_os_str().as_bytes()].concat();
        let mut params = vec![
            ("DOCUMENT_ROOT".into(), root.to_vec()),
            ("DOCUMENT_URI".into(), [name.as_slice(), &script.path_info].concat()),
            ("SCRIPT_FILENAME".into(), [root, &name].concat()),
            ("SCRIPT_NAME".into(), name),
            ("QUERY_STRING".into(), script.query.clone().into_bytes()),
        ];
        if !script.path_info.is_empty() {
            params.push(("PATH_INFO".into(), script.path_info.clone()));
        }
        params
    }
}

/// The `X-Forwarded-*` headers are trusted: the load balancer replaces those of the client.
fn request_params(head: &Parts, peers: Peers, length: u64) -> Vec<(String, Vec<u8>)> {
    let get = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let https = get("x-forwarded-proto") == Some("https");
    let host = get("host").and_then(|host| host.parse::<Authority>().ok());
    let port = host.as_ref().and_then(Authority::port_u16).unwrap_or(if https { 443 } else { 80 });
    let client = get("x-forwarded-for").and_then(|client| client.parse().ok());
    let local = peers.local.ip().to_string();
    let variables = [
        ("GATEWAY_INTERFACE", Some("CGI/1.1".to_owned())),
        ("SERVER_SOFTWARE", Some("rung".to_owned())),
        ("SERVER_PROTOCOL", Some(format!("{:?}", head.version))),
        ("SERVER_NAME", Some(host.map_or(local.clone(), |host| host.host().to_owned()))),
        ("SERVER_ADDR", Some(local)),
        ("SERVER_PORT", Some(port.to_string())),
        ("REMOTE_ADDR", Some(client.unwrap_or(peers.remote.ip()).to_string())),
        ("REMOTE_PORT", Some(peers.remote.port().to_string())),
        ("REDIRECT_STATUS", Some("200".to_owned())),
        ("REQUEST_METHOD", Some(head.method.to_string())),
        ("REQUEST_SCHEME", Some(if https { "https" } else { "http" }.to_owned())),
        ("REQUEST_URI", head.uri.path_and_query().map(ToString::to_string)),
        ("HTTPS", https.then(|| "on".to_owned())),
        ("CONTENT_TYPE", get("content-type").map(str::to_owned)),
        (
            "CONTENT_LENGTH",
            (length > 0 || get("content-length").is_some()).then(|| length.to_string()),
        ),
    ];
    let variables =
        variables.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into_bytes())));
    // `Proxy` would become HTTP_PROXY, and `X_Forwarded_For` would pass for `X-Forwarded-For`.
    let names = head.headers.keys().filter(|name| {
        name.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !["proxy", "transfer-encoding"].contains(&name.as_str())
    });
    let headers = names.map(|name| {
        let values: Vec<_> = head.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        let separator: &[u8] = if name == COOKIE { b"; " } else { b", " };
        let name = name.as_str().to_ascii_uppercase().replace('-', "_");
        (format!("HTTP_{name}"), values.join(separator))
    });
    variables.chain(headers).collect()
}

async fn send(mut socket: OwnedWriteHalf, begin: Vec<u8>, body: RequestBody) -> io::Result<()> {
    idle(socket.write_all(&begin)).await??;
    match body {
        RequestBody::Streamed(mut body) => {
            while let Some(frame) = idle(body.frame()).await? {
                let data = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
                for content in data.chunks(MAX_CONTENT_BYTES) {
                    idle(socket.write_all(&fastcgi::stdin(content))).await??;
                }
            }
        }
        RequestBody::Spooled(mut file) => loop {
            let mut content = Vec::new();
            if Read::take(&mut file, MAX_CONTENT_BYTES as u64).read_to_end(&mut content)? == 0 {
                break;
            }
            idle(socket.write_all(&fastcgi::stdin(&content))).await??;
        },
    }
    idle(socket.write_all(&fastcgi::stdin(&[]))).await?
}

/// The output of a script.
struct Output {
    socket: OwnedReadHalf,
    buffer: BytesMut,
}

impl Output {
    async fn into_response(mut self) -> Result<Response, Failure> {
        let mut start = BytesMut::new();
        let (status, headers) = loop {
            start.extend_from_slice(&self.next().await?.ok_or(ProtocolError::Truncated)?);
            if let Some(head) = fastcgi::take_head(&mut start)? {
                break head;
            }
        };
        let rest = stream::try_unfold(self, |mut output| async move {
            let content = output.next().await.map_err(io::Error::other)?;
            Ok::<_, io::Error>(content.map(|content| (content, output)))
        });
        let frames = stream::iter([Ok(start.freeze())]).chain(rest).map_ok(Frame::data);
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            match fastcgi::take_record(&mut self.buffer)? {
                Some(Record::Stdout(content)) => return Ok(Some(content)),
                // php-fpm writes the same messages to its own standard error.
                Some(Record::Stderr) => {}
                Some(Record::End) => return Ok(None),
                None => {
                    self.buffer.reserve(16 * 1024);
                    if idle(self.socket.read_buf(&mut self.buffer)).await?? == 0 {
                        return Err(ProtocolError::Truncated.into());
                    }
                }
            }
        }
    }
}

async fn idle<T>(operation: impl Future<Output = T>) -> io::Result<T> {
    Ok(timeout(IDLE_TIMEOUT, operation).await?)
}
