use std::future::Future;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rung_cdn::{Cache, CacheConfig, DiskConfig};
use rung_edge::Edge;
use rung_lb::{AppRoute, Balancer, LbConfig, Place, RoutingTable, Target, TargetState};
use rung_proto::{InstanceId, NodeId};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it takes too long")
}

/// These bytes of an endless body whose period is a prime, so that wrong offsets show.
pub fn content(range: Range<usize>) -> Vec<u8> {
    let bytes = (0..251).collect::<Vec<u8>>().repeat(range.len() / 251 + 2);
    bytes[range.start % 251..][..range.len()].to_vec()
}

/// The head of a request or a response.
#[derive(Clone, Debug)]
pub struct Head(pub String);

impl Head {
    async fn read(stream: &mut BufReader<TcpStream>) -> Option<Head> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|count| *count > 0)?;
        }
        Some(Head(head))
    }

    /// A word of the first line.
    pub fn word(&self, position: usize) -> &str {
        self.0.split(' ').nth(position).unwrap()
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        let mut fields = self.0.lines().filter_map(|line| line.split_once(": "));
        fields.find(|field| field.0.eq_ignore_ascii_case(name)).map(|field| field.1)
    }
}

/// A balancer, its cache and one app.
pub struct Site {
    pub cache: Arc<Cache>,
    /// The requests that reached the app.
    pub seen: Arc<Mutex<Vec<Head>>>,
    balancer: Balancer,
    _directory: tempfile::TempDir,
}

impl Site {
    /// `app` responds to a request, and returns the connection if it stays open.
    pub async fn start<A, F>(memory: u64, disk_bytes: Option<u64>, app: A) -> Site
    where
        A: Fn(Head, TcpStream) -> F + Send + Sync + 'static,
        F: Future<Output = Option<TcpStream>> + Send + 'static,
    {
        let seen = Arc::default();
        let address = serve(Arc::new(app), Arc::clone(&seen)).await;
        let (cache, directory) = (Cache::new(CacheConfig { memory }), tempfile::tempdir().unwrap());
        if disk_bytes.is_some() {
            let config = DiskConfig { directory: directory.path().into(), max_bytes: disk_bytes };
            cache.open_disk(config).unwrap();
            cache.serve_from_disk();
        }
        let config = LbConfig {
            threads: 2,
            cache: Some(Edge::new(&cache, |_| None)),
            ..LbConfig::new(NodeId(1), "here", "127.0.0.1:0".parse().unwrap())
        };
        let balancer = Balancer::start(config, None).unwrap();
        let instance = Target {
            id: InstanceId(1),
            node: NodeId(1),
            dc: "here".into(),
            place: Place::Local { address },
            state: TargetState::Ready,
            since_ms: 0,
        };
        let app = AppRoute {
            cached: true,
            has_cdn: true,
            ..AppRoute::new("app", Vec::new(), vec![instance])
        };
        balancer.update(RoutingTable::new(1, vec![app])).await;
        Site { cache, seen, balancer, _directory: directory }
    }

    pub fn address(&self) -> SocketAddr {
        self.balancer.http_address()
    }

    pub async fn get(&self, path: &str, fields: &str) -> Response {
        request(self.address(), "GET", path, fields).await
    }

    pub fn requests(&self) -> usize {
        self.seen.lock().unwrap().len()
    }
}

async fn serve<A, F>(app: Arc<A>, seen: Arc<Mutex<Vec<Head>>>) -> SocketAddr
where
    A: Fn(Head, TcpStream) -> F + Send + Sync + 'static,
    F: Future<Output = Option<TcpStream>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            let (app, seen) = (Arc::clone(&app), Arc::clone(&seen));
            tokio::spawn(async move {
                loop {
                    let mut reader = BufReader::new(stream);
                    let Some(head) = Head::read(&mut reader).await else { return };
                    seen.lock().unwrap().push(head.clone());
                    let Some(open) = app(head, reader.into_inner()).await else { return };
                    stream = open;
                }
            });
        }
    });
    address
}

pub fn chunk(data: &[u8]) -> Vec<u8> {
    [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat()
}

/// A response whose head has arrived.
pub struct Response {
    pub head: Head,
    has_body: bool,
    stream: BufReader<TcpStream>,
}

/// `fields` are complete lines. Returns `None` if the connection ends before a response.
pub async fn try_request(
    to: SocketAddr,
    method: &str,
    path: &str,
    fields: &str,
) -> Option<Response> {
    let mut stream = BufReader::new(TcpStream::connect(to).await.unwrap());
    let request = format!("{method} {path} HTTP/1.1\r\nhost: app.test\r\n{fields}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let head = within(Head::read(&mut stream)).await?;
    let has_body = method != "HEAD" && !matches!(head.word(1), "204" | "304");
    Some(Response { head, has_body, stream })
}

pub async fn request(to: SocketAddr, method: &str, path: &str, fields: &str) -> Response {
    try_request(to, method, path, fields).await.expect("a response")
}

impl Response {
    pub fn is_hit(&self) -> bool {
        self.head.field("cache-status").unwrap().contains("hit")
    }

    /// The next bytes on the connection, including any framing.
    pub async fn take(&mut self, count: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; count];
        within(self.stream.read_exact(&mut bytes)).await.ok().map(|_| bytes)
    }

    /// Returns `None` if the body is cut off.
    pub async fn body(&mut self) -> Option<Vec<u8>> {
        if !self.has_body {
            return Some(Vec::new());
        }
        if let Some(length) = self.head.field("content-length") {
            return self.take(length.parse().unwrap()).await;
        }
        assert_eq!(self.head.field("transfer-encoding"), Some("chunked"));
        let mut body = Vec::new();
        loop {
            let mut line = String::new();
            within(self.stream.read_line(&mut line)).await.ok()?;
            let size = usize::from_str_radix(line.strip_suffix("\r\n")?, 16).unwrap();
            body.extend_from_slice(&self.take(size + 2).await?[..size]);
            if size == 0 {
                return Some(body);
            }
        }
    }
}
