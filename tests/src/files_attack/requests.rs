//! Requests to a node's S3 API and to the app. None is retried, so each has one outcome.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use rung_sigv4::{
    ALGORITHM, CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, canonical_query, encode_path,
};

use super::APP;
use super::bodies::PART_BYTES;
use crate::check::Outcome;
use crate::cluster::{Cluster, SOON};
use crate::http::{self, Answer};
use crate::namespaces::within;
use crate::wait::until;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A response with status 2xx or 404, or the outcome of a request that failed.
pub type Response = Result<Answer, Outcome>;

/// An HTTP server, as a program on its node's machine reaches it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    address: SocketAddr,
    namespace: Option<PathBuf>,
}

impl Endpoint {
    pub fn new(cluster: &Cluster, node: &str, address: SocketAddr) -> Self {
        Self { address, namespace: cluster.namespace(node) }
    }

    /// `headers` are complete lines.
    pub fn request(&self, method: &str, target: &str, headers: &str, body: &[u8]) -> Response {
        let connect = || TcpStream::connect_timeout(&self.address, TIMEOUT);
        let stream = match &self.namespace {
            Some(namespace) => within(namespace, connect).and_then(|stream| stream),
            None => connect(),
        };
        let stream = stream.map_err(|error| Outcome::Refused(error.kind().to_string()))?;
        let head = format!(
            "{method} {target} HTTP/1.1\r\n{headers}content-length: {}\r\nconnection: close\r\n\r\n",
            body.len()
        );
        let answer = exchange(stream, &head, body);
        let answer = answer.map_err(|error| Outcome::Unknown(error.kind().to_string()))?;
        // S3 may report the failure of a copy or a completion with status 200.
        let is_error = answer.body.starts_with(b"<") && answer.text().contains("<Error>");
        match answer.status {
            404 => Ok(answer),
            200..300 if !is_error => Ok(answer),
            status => {
                let code = elements(&answer.text(), "Code").pop().unwrap_or_default();
                Err(Outcome::Unknown(format!("{status} {code}")))
            }
        }
    }
}

fn exchange(mut stream: TcpStream, head: &str, body: &[u8]) -> io::Result<Answer> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let answer = http::read(&bytes)?;
    match header(&answer, "content-length").and_then(|length| length.parse::<usize>().ok()) {
        Some(length) if answer.body.len() != length => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(answer),
    }
}

fn header<'a>(answer: &'a Answer, name: &str) -> Option<&'a str> {
    let mut fields = answer.head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The text of all XML elements with a name.
fn elements(xml: &str, name: &str) -> Vec<String> {
    let open = format!("<{name}>");
    let texts = xml.split(&open).skip(1).filter_map(|rest| rest.split('<').next());
    texts.map(str::to_owned).collect()
}

/// A response to a write that is certain to have failed with status 404.
pub fn found(response: Response) -> Response {
    response.and_then(|answer| match answer.status {
        404 => Err(Outcome::Refused(format!("404 {}", elements(&answer.text(), "Code").concat()))),
        _ => Ok(answer),
    })
}

/// The app's bucket on one node.
#[derive(Clone, Debug)]
pub struct S3 {
    endpoint: Endpoint,
    variables: BTreeMap<String, String>,
}

impl S3 {
    /// # Panics
    /// When the node does not report its endpoint and keys.
    pub fn of(cluster: &Cluster, node: &str) -> Self {
        let variables: BTreeMap<String, String> = until("the node has the keys", SOON, || {
            let env = cluster.ctl_of(node, &["files", "env", APP, "-o", "json"]);
            (env.code == 0).then(|| serde_json::from_str(&env.stdout).expect("variables"))
        });
        let address = variables["AWS_ENDPOINT_URL"].trim_start_matches("http://").parse();
        Self { endpoint: Endpoint::new(cluster, node, address.expect("an address")), variables }
    }

    pub fn get(&self, key: &str) -> Response {
        self.request(("GET", key), &[], None, b"")
    }

    pub fn delete(&self, key: &str) -> Response {
        found(self.request(("DELETE", key), &[], None, b""))
    }

    /// The status is 404 if the source does not exist.
    pub fn copy(&self, from: &str, to: &str) -> Response {
        self.request(("PUT", to), &[], Some(&format!("/{APP}/{from}")), b"")
    }

    /// Uploads a large body in parts.
    pub fn put(&self, key: &str, body: &[u8]) -> Response {
        if body.len() <= PART_BYTES {
            return found(self.request(("PUT", key), &[], None, body));
        }
        // Only the completion can change the object.
        let prepare = |response| {
            found(response).map_err(|outcome| match outcome {
                Outcome::Unknown(why) => Outcome::Refused(why),
                outcome => outcome,
            })
        };
        let created = prepare(self.request(("POST", key), &[("uploads", "")], None, b""))?;
        let (id, mut parts) = (elements(&created.text(), "UploadId").concat(), String::new());
        for (number, part) in (1..).zip(body.chunks(PART_BYTES)) {
            let number: String = u32::to_string(&number);
            let query = [("partNumber", number.as_str()), ("uploadId", id.as_str())];
            let stored = prepare(self.request(("PUT", key), &query, None, part))?;
            let etag = header(&stored, "etag").unwrap_or_default();
            parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        found(self.request(("POST", key), &[("uploadId", &id)], None, parts.as_bytes()))
    }

    pub fn keys(&self) -> Result<Vec<String>, Outcome> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            let query = [("list-type", "2"), ("start-after", keys.last().map_or("", |key| key))];
            let page = found(self.request(("GET", ""), &query, None, b""))?;
            let page = elements(&page.text(), "Key");
            if page.is_empty() {
                return Ok(keys);
            }
            keys.extend(page);
        }
    }

    /// Aborts unfinished multipart uploads, and returns whether there were any.
    pub fn abort_uploads(&self) -> Result<bool, Outcome> {
        let page = found(self.request(("GET", ""), &[("uploads", "")], None, b""))?.text();
        let ids = elements(&page, "UploadId");
        for (key, id) in elements(&page, "Key").iter().zip(&ids) {
            self.request(("DELETE", key), &[("uploadId", id)], None, b"")?;
        }
        Ok(!ids.is_empty())
    }

    fn request(
        &self,
        (method, key): (&str, &str),
        query: &[(&str, &str)],
        copy_source: Option<&str>,
        body: &[u8],
    ) -> Response {
        let path = encode_path(format!("/{APP}/{key}").as_bytes());
        let query = canonical_query(query.iter().copied());
        let host = self.endpoint.address.to_string();
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let mut headers = vec![("host", host.as_str()), ("x-amz-content-sha256", UNSIGNED_PAYLOAD)];
        headers.extend(copy_source.map(|source| ("x-amz-copy-source", source)));
        headers.push(("x-amz-date", &time));
        let signed: Vec<_> =
            headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect();
        let request = CanonicalRequest {
            method,
            path: &path,
            query: &query,
            headers: &signed,
            payload_hash: UNSIGNED_PAYLOAD,
        };
        let variable = |name: &str| self.variables[name].as_str();
        let key =
            SigningKey::new(variable("AWS_SECRET_ACCESS_KEY"), &time[..8], variable("AWS_REGION"));
        let mut lines = format!(
            "authorization: {ALGORITHM} Credential={}/{}, SignedHeaders={}, Signature={}\r\n",
            variable("AWS_ACCESS_KEY_ID"),
            key.scope(),
            request.signed_headers(),
            key.sign_request(&time, &request)
        );
        lines.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        let target = if query.is_empty() { path.clone() } else { format!("{path}?{query}") };
        self.endpoint.request(method, &target, &lines, body)
    }
}
