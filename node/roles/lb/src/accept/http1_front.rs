//! An HTTP/1 client's connection: request after request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use rung_net::Stream;
use tokio::io::AsyncWriteExt;

use crate::accept::proxy::{Served, flush, serve};
use crate::accept::rewound::Rewound;
use crate::accept::{http2_front, tunnel};
use crate::client::Client;
use crate::client::http1_client::Http1Client;
use crate::client::linger::{LONGEST, Linger, PAUSE};
use crate::protocol::error_page::{ErrorPage, PageStyle};
use crate::protocol::fields::is_token;
use crate::protocol::head::{BadHead, HeadScanner, bad, refused};
use crate::protocol::request_head::{RequestHead, leading_empty_lines};
use crate::protocol::request_id::RequestId;
use crate::request::session::Session;
use crate::state::metrics::count;
use crate::state::shared::Worker;

/// How long a client is listened to whose request was read to its end.
const LINGER_AFTER_END: Duration = Duration::from_secs(1);
/// The part of HTTP/2's connection preface that looks like a request.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\n";

/// What came instead of a request, or with it.
enum Next {
    Request,
    /// The client is done, or was idle for too long.
    Closed,
    TimedOut,
    /// The preface of HTTP/2, which is still in the buffer.
    Http2,
    Bad(BadHead),
}

/// Serves the connection until it ends.
pub(crate) async fn run(worker: Arc<Worker>, mut session: Session, stream: Stream) {
    let mut client = Client::Http1(Http1Client::new(stream));
    let mut request = RequestHead::default();
    let mut since = Instant::now();
    let mut is_first = true;
    loop {
        let Client::Http1(http1) = &mut client else { return };
        match read_head(&worker, &mut session, http1, &mut request, since).await {
            Next::Request => {}
            Next::Closed => return,
            Next::TimedOut => {
                let late = refused(408, "Timed out reading the request headers");
                return refuse(&worker, &mut session, client, late).await;
            }
            Next::Http2 if is_first && matches!(http1.stream, Stream::Tcp(_)) => {
                return serve_http2(worker, session, client).await;
            }
            Next::Http2 => {
                let late = refused(
                    505,
                    "HTTP/2 must be used from the start of the connection, and \
                                  requires ALPN over TLS",
                );
                return refuse(&worker, &mut session, client, late).await;
            }
            Next::Bad(bad) => return refuse(&worker, &mut session, client, bad).await,
        }
        is_first = false;
        http1.begin(&request);
        match serve(&worker, &mut session, &mut client, &request).await {
            Served::Response(ended) => since = ended,
            Served::Tunnel(mut connection, _in_flight, idle) => {
                let Client::Http1(http1) = &mut client else { return };
                tunnel::run(http1, &mut connection, &mut session.deadline, idle).await;
                return;
            }
        }
        let Client::Http1(http1) = &mut client else { return };
        if http1.aborted {
            return;
        }
        if !http1.keep_alive {
            let longest = if http1.request_ended() { LINGER_AFTER_END } else { LONGEST };
            return linger(&mut session, http1, longest).await;
        }
        http1.output.shrink();
        http1.input.shrink();
    }
}

/// Continues as cleartext HTTP/2 with prior knowledge (RFC 9113, 3.3).
fn serve_http2(
    worker: Arc<Worker>,
    session: Session,
    client: Client,
) -> Pin<Box<impl Future<Output = ()>>> {
    Box::pin(async move {
        let Client::Http1(Http1Client { stream, input, .. }) = client else { return };
        let stream = Rewound { buffered: input, stream };
        http2_front::run(worker, session.client, session.forwarded, None, session.slot, stream)
            .await;
    })
}

async fn read_head(
    worker: &Worker,
    session: &mut Session,
    client: &mut Http1Client,
    request: &mut RequestHead,
    since: Instant,
) -> Next {
    let config = &worker.shared.config;
    let mut scanner = HeadScanner::default();
    let mut begun: Option<Instant> = None;
    let mut skipped_line = false;
    poll_fn(|cx| {
        loop {
            if !skipped_line {
                let skip = leading_empty_lines(client.input.filled());
                client.input.consume(skip);
                skipped_line = skip > 0;
            }
            let input = client.input.filled();
            if let Some(first) = input.first()
                && *first != b'\r'
                && !is_token(&[*first])
            {
                return Poll::Ready(Next::Bad(bad("the request line is malformed")));
            }
            match scanner.find_end(input) {
                Ok(Some(end)) => {
                    let read = request.read(&input[..end], &config.limits.head);
                    if read.is_err() && input.starts_with(HTTP2_PREFACE) {
                        return Poll::Ready(Next::Http2);
                    }
                    client.input.consume(end);
                    return Poll::Ready(read.map_or_else(Next::Bad, |()| Next::Request));
                }
                Ok(None) if input.len() > config.limits.head.head_bytes => {
                    let large = refused(431, "the request headers are too large");
                    return Poll::Ready(Next::Bad(large));
                }
                Ok(None) => {}
                Err(bad) => return Poll::Ready(Next::Bad(bad)),
            }
            let idle = input.is_empty();
            match client.input.poll_fill(cx, &mut client.stream) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(Next::Closed),
                Poll::Ready(Ok(_)) => continue,
                Poll::Pending => {}
            }
            // The time for the head runs from its first byte; for a client that
            // never sent one, from the connection.
            let end = if idle {
                since + config.timeouts.client_idle
            } else {
                *begun.get_or_insert_with(Instant::now) + config.timeouts.client_head
            };
            return session
                .deadline
                .poll_at(cx, end)
                .map(|()| if idle { Next::Closed } else { Next::TimedOut });
        }
    })
    .await
}

/// Answers what is no request, and closes.
async fn refuse(worker: &Worker, session: &mut Session, mut client: Client, bad: BadHead) {
    count(&worker.shared.totals.bad_requests);
    let id = RequestId::new(&mut session.random);
    if let Client::Http1(client) = &mut client {
        ErrorPage::new(bad.status, bad.reason).write(
            None,
            &PageStyle::UNREADABLE,
            &id,
            client.output.tail(),
        );
    }
    tracing::debug!(role = "lb", client = %session.client, status = bad.status, reason = bad.reason, id = id.as_str(), "bad request");
    flush(worker, session, &mut client).await;
    if let Client::Http1(client) = &mut client {
        linger(session, client, LONGEST).await;
    }
}

/// Ends the connection without destroying what was sent.
async fn linger(session: &mut Session, client: &mut Http1Client, longest: Duration) {
    let mut linger = Linger::new(longest);
    if tokio::time::timeout(PAUSE, client.stream.shutdown()).await.is_err() {
        return;
    }
    poll_fn(|cx| {
        loop {
            let waiting = client.input.len();
            client.input.consume(waiting);
            match client.input.poll_fill(cx, &mut client.stream) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(_)) if linger.is_over() => return Poll::Ready(()),
                Poll::Ready(Ok(_)) => {}
                Poll::Pending => return session.deadline.poll_at(cx, linger.until()),
            }
        }
    })
    .await;
}
