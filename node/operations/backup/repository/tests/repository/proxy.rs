//! An HTTP proxy that injects faults.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[derive(Clone, Debug)]
pub enum Fault {
    /// Responds with this status and body instead of forwarding the request.
    Respond(u16, String),
    /// Closes the connection without reading the request's body.
    Reset,
    /// Forwards the request, and closes the connection after so many bytes of the response.
    Cut(usize),
    /// As `Cut`, but leaves the connection open.
    Stall(usize),
    /// Sends the response in eight pieces with this pause before each.
    Trickle(Duration),
}

impl Fault {
    pub fn error(status: u16, code: &str) -> Self {
        let body = format!("<Error><Code>{code}</Code><Message>injected</Message></Error>");
        Self::Respond(status, format!("\n <?xml version=\"1.0\"?>\n{body}"))
    }
}

#[derive(Default)]
pub struct State {
    /// Each fault hits the first request whose head contains its text.
    pub faults: Vec<(&'static str, Fault)>,
    /// The heads of all requests.
    pub requests: Vec<String>,
    pub connections: usize,
}

pub struct Proxy {
    pub url: String,
    pub state: Arc<Mutex<State>>,
}

impl Proxy {
    pub fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                state.lock().unwrap().connections += 1;
                thread::spawn(move || serve(&client, upstream, &state));
            }
        });
        Self { url, state }
    }

    pub fn inject(&self, matching: &'static str, faults: impl IntoIterator<Item = Fault>) {
        self.state.lock().unwrap().faults.extend(faults.into_iter().map(|it| (matching, it)));
    }

    /// The number of requests whose head contains `text`.
    pub fn count(&self, text: &str) -> usize {
        self.state.lock().unwrap().requests.iter().filter(|head| head.contains(text)).count()
    }

    #[track_caller]
    pub fn expect_all_faults_hit(&self) {
        let left = self.state.lock().unwrap().faults.clone();
        assert!(left.is_empty(), "{left:?}");
    }
}

fn serve(mut client: &TcpStream, upstream: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    loop {
        let head = read_head(&mut reader)?;
        let fault = {
            let mut state = state.lock().unwrap();
            state.requests.push(head.clone());
            let index = state.faults.iter().position(|(text, _)| head.contains(text));
            index.map(|index| state.faults.remove(index).1)
        };
        if let Some(Fault::Reset) = fault {
            return Ok(());
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        let response = || forward(upstream, &head, &body);
        match fault {
            Some(Fault::Respond(status, body)) => {
                write!(
                    client,
                    "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                )?;
            }
            Some(Fault::Cut(length)) => return client.write_all(&response()?[..length]),
            Some(Fault::Stall(length)) => {
                client.write_all(&response()?[..length])?;
                return io::copy(&mut reader, &mut io::sink()).map(drop);
            }
            Some(Fault::Trickle(pause)) => {
                let response = response()?;
                for piece in response.chunks(response.len().div_ceil(8)) {
                    thread::sleep(pause);
                    client.write_all(piece)?;
                }
            }
            Some(Fault::Reset) | None => client.write_all(&response()?)?,
        }
    }
}

fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// moto closes every connection. The proxy hides that, so that clients can reuse theirs.
fn forward(upstream: SocketAddr, head: &str, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(upstream)?;
    server.write_all(head.replace("expect: 100-continue\r\n", "").as_bytes())?;
    server.write_all(body)?;
    let mut reader = BufReader::new(server);
    let mut response = read_head(&mut reader)?.replace("Connection: close\r\n", "").into_bytes();
    reader.read_to_end(&mut response)?;
    Ok(response)
}
