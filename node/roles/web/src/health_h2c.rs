//! Health checks of instances that speak cleartext HTTP/2: a GET, or the gRPC health protocol.

use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use tokio::net::TcpStream;

use crate::health::{Client, Response};

const GRPC_PATH: &str = "/grpc.health.v1.Health/Check";
/// An uncompressed `HealthCheckResponse` with the status SERVING.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];
const MAX_BODY_BYTES: usize = 64 * 1024;

/// Why an instance is not healthy.
#[derive(Debug, thiserror::Error)]
pub enum Unhealthy {
    #[error("the health check is not a valid request: {0}")]
    Request(#[from] http::Error),
    #[error("the health check failed ({0}); with protocol = \"h2c\" the app must speak HTTP/2")]
    Http2(#[from] h2::Error),
    #[error("the server has no grpc.health.v1.Health service; add it, or remove `health`")]
    NoHealthService,
    #[error("the gRPC health check failed with grpc-status {0}")]
    GrpcStatus(String),
    #[error("the gRPC health service does not report SERVING")]
    NotServing,
}

/// Runs one request on a new connection.
async fn exchange<T, F: Future<Output = Result<T, Unhealthy>>>(
    stream: TcpStream,
    request: impl FnOnce(SendRequest<Bytes>) -> F,
) -> Result<T, Unhealthy> {
    // Otherwise a delayed ACK only slows the check down.
    let _ = stream.set_nodelay(true);
    let (requests, connection) = h2::client::handshake(stream).await?;
    let mut request = std::pin::pin!(request(requests));
    tokio::select! {
        result = &mut request => result,
        // The stream has the response or the error.
        _ = connection => request.await,
    }
}

pub(crate) async fn get(
    stream: TcpStream,
    client: &Client<'_>,
    path: &str,
) -> Result<Response, Unhealthy> {
    let mut head = Request::builder().header("user-agent", "rung-health");
    for (name, value) in client.proxy_headers() {
        head = head.header(name, value);
    }
    let head = head.uri(format!("http://{}{path}", client.host())).body(())?;
    exchange(stream, |mut requests| async move {
        let (head, mut body) = requests.send_request(head, true)?.0.await?.into_parts();
        // The status decides. The body is read so that the app logs no canceled request.
        let _ = tokio::time::timeout(client.body_timeout, read_body(&mut body)).await;
        let location = head.headers.get("location").filter(|_| head.status.is_redirection());
        let location = location.and_then(|it| it.to_str().ok()).map(str::to_owned);
        Ok(Response { status: head.status.as_u16(), location, text: String::new() })
    })
    .await
}

/// The service must be SERVING. Its name has at most 127 bytes, and is empty for the whole server.
pub(crate) async fn check_grpc(
    stream: TcpStream,
    host: &str,
    service: &str,
) -> Result<(), Unhealthy> {
    exchange(stream, |requests| call_health(requests, host, service)).await
}

async fn call_health(
    mut requests: SendRequest<Bytes>,
    host: &str,
    service: &str,
) -> Result<(), Unhealthy> {
    let head = Request::builder().header("user-agent", "rung-health");
    let head = head.method("POST").uri(format!("http://{host}{GRPC_PATH}"));
    let head = head.header("content-type", "application/grpc").header("te", "trailers");
    let (response, mut stream) = requests.send_request(head.body(())?, false)?;
    let length = service.len() as u8;
    let message = [&[0, 0, 0, 0, length.saturating_add(2), 0x0A, length], service.as_bytes()];
    stream.send_data(message.concat().into(), true)?;
    let (head, mut body) = response.await?.into_parts();
    let message = read_body(&mut body).await?;
    if message.len() > MAX_BODY_BYTES {
        return Err(Unhealthy::NotServing);
    }
    // An error without a message has its status in the headers.
    grpc_result(&body.trailers().await?.unwrap_or(head.headers), &message)
}

/// Stops once it has more than [`MAX_BODY_BYTES`].
async fn read_body(body: &mut h2::RecvStream) -> Result<Vec<u8>, h2::Error> {
    let mut bytes = Vec::new();
    while bytes.len() <= MAX_BODY_BYTES {
        let Some(data) = body.data().await.transpose()? else { break };
        body.flow_control().release_capacity(data.len())?;
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn grpc_result(trailers: &HeaderMap, message: &[u8]) -> Result<(), Unhealthy> {
    match trailers.get("grpc-status").and_then(|status| status.to_str().ok()) {
        Some("0") if message == SERVING => Ok(()),
        Some("0") => Err(Unhealthy::NotServing),
        Some("12") | None => Err(Unhealthy::NoHealthService),
        Some(status) => Err(Unhealthy::GrpcStatus(status.chars().take(8).collect())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::health_check::{HealthCheck, Rules};

    /// Serves one connection as a gRPC server with the services `up` and `down`.
    async fn serve(listener: &TcpListener) {
        let mut connection =
            h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let (mut request, mut respond) = connection.accept().await.unwrap().unwrap();
        let call = async {
            let message = read_body(request.body_mut()).await.unwrap();
            let head = http::Response::builder();
            let status = match (request.uri().path(), &message[..]) {
                (GRPC_PATH, b"\0\0\0\0\x04\x0A\x02up") => 1,
                (GRPC_PATH, b"\0\0\0\0\x06\x0A\x04down") => 2,
                (path, _) => {
                    let head = head.status(if path == "/" { 415 } else { 200 });
                    let head = head.header("grpc-status", 5).body(()).unwrap();
                    return drop(respond.send_response(head, true));
                }
            };
            let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
            body.send_data(Bytes::from(vec![0, 0, 0, 0, 2, 8, status]), false).unwrap();
            let ok = ("grpc-status".parse().unwrap(), 0.into());
            body.send_trailers(HeaderMap::from_iter([ok])).unwrap();
        };
        tokio::join!(call, connection.accept());
    }

    #[tokio::test]
    async fn only_a_serving_service_or_a_good_status_is_healthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (keys, expected) in [
            ("health = 'grpc:up'", "Ok(())"),
            ("health = 'grpc:down'", "NotServing"),
            ("health = 'grpc:other'", "GrpcStatus(\"5\")"),
            ("health = '/up'", "Ok(())"),
            ("health = '/'", "status: 415"),
            ("", "Ok(())"),
        ] {
            let head = "name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'a'\nprotocol = 'h2c'";
            let manifest = rung_bundle::parse_manifest(&format!("{head}\n{keys}")).unwrap();
            let mut check = HealthCheck::new(Rules::Strict);
            let checked = check.run(listener.local_addr().unwrap(), &manifest, None, false);
            let (result, ()) = tokio::join!(checked, serve(&listener));
            assert!(format!("{result:?}").contains(expected), "{keys}: {result:?}");
        }
    }
}
