//! What `ctl trace` asks: where the cluster's name servers send visitors of a host.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rung_api::{NameAnswer, TraceStep};
use rung_dns::look_up;
use rung_host::Host;
use rung_host::machine::clock::now_us;
use rung_membership::MemberState;
use rung_proto::{Code, Failure, Role};
use tokio::time::timeout;

use crate::zones;

/// How long a server has for its answer. Then another one is asked, as resolvers do.
const ANSWER: Duration = Duration::from_secs(1);

/// Asks the name servers in turn, over the network.
pub async fn ask(host: &Host, name: &str) -> Result<NameAnswer, Failure> {
    let state = host.control.state();
    let members = host.membership.view();
    let alive = |node| node == host.id || members.state(node) == Some(MemberState::Alive);
    let (began, at_us) = (Instant::now(), now_us());
    let mut why = "no live node has the role dns".to_owned();
    for node in zones::owners(Role::Dns, &state).into_iter().filter(|node| alive(node.id)) {
        let Some(public) = node.public_addresses().next() else { continue };
        let address = node.internal_route(public, node.id == host.id);
        let server = SocketAddr::new(address, crate::DNS_PORT.address(&host.settings).port());
        let answer = timeout(ANSWER, look_up(server, name)).await;
        match answer.unwrap_or_else(|_| Err("the query timed out".to_owned())) {
            Ok(addresses) => {
                let took_us = began.elapsed().as_micros() as u64;
                let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                let what = format!("{name} resolves to {}", list.join(" "));
                let node = node.name.clone();
                let step = TraceStep { node, role: Role::Dns, at_us, took_us, what };
                return Ok(NameAnswer { addresses, step });
            }
            Err(error) => why = format!("{}: {error}", node.name),
        }
    }
    Err(Failure::new(Code::NotFound, format!("cannot resolve {name}"))
        .because(why)
        .next("`ctl app ls` lists the domains of apps, `ctl dns ls` all others"))
}
