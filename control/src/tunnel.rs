//! Forwards a local port to a port that a remote node serves on its loopback address.

use std::net::{Ipv4Addr, SocketAddr};

use rung_api::TUNNEL_PROTOCOL;
use rung_api::endpoints::OpenTunnel;
use rung_proto::{Code, Failure, Role};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::render::text::clean;

/// The node's limit of streams. More connections wait in the listen queue.
const MAX_CONNECTIONS: usize = 64;

pub struct Tunnel {
    listener: TcpListener,
    client: Client,
    endpoint: OpenTunnel,
    pub address: SocketAddr,
}

impl Tunnel {
    /// Listens on a loopback port, or on any free one for 0.
    pub async fn open(client: &Client, role: Role, app: &str, port: u16) -> Result<Self, Failure> {
        let failed = |error| {
            Failure::new(Code::PortTaken, format!("the local port {port} cannot be opened"))
                .because(error)
                .next("choose another one with --port")
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, client: client.clone(), endpoint: OpenTunnel::new(role, app), address })
    }

    /// Forwards connections until the node refuses one for a reason that will not pass, such as
    /// a revoked token.
    pub async fn serve(self) -> Failure {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    let (local, _) = match accepted {
                        Ok(accepted) => accepted,
                        Err(error) => {
                            let what = "cannot accept connections on the local port";
                            return Failure::new(Code::Internal, what).because(error);
                        }
                    };
                    connections.spawn(forward(self.client.clone(), self.endpoint.clone(), local));
                }
                Some(ended) = connections.join_next() => match ended {
                    Ok(Err(failure)) if is_transient(&failure) => {
                        eprintln!("a connection was not forwarded: {}", clean(&failure.to_string()));
                    }
                    Ok(Err(failure)) => return failure,
                    Ok(Ok(())) | Err(_) => {}
                },
            }
        }
    }
}

fn is_transient(failure: &Failure) -> bool {
    matches!(failure.code, Code::Unreachable | Code::Overloaded)
}

async fn forward(
    client: Client,
    endpoint: OpenTunnel,
    mut local: TcpStream,
) -> Result<(), Failure> {
    let mut remote = client.upgrade(endpoint, TUNNEL_PROTOCOL).await?;
    // The program on the local port reports a broken connection itself.
    let _ = local.set_nodelay(true);
    let _ = copy_bidirectional(&mut local, &mut remote).await;
    Ok(())
}
