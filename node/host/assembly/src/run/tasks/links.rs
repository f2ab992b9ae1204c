//! Publishes the live members that this node cannot reach directly.
//!
//! Membership also probes through third nodes, so it does not notice a cut link. The mesh sends
//! keep-alives on every connection, so silence is enough to detect one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rung_host::Host;
use rung_membership::MemberState;
use rung_proto::{Incarnation, NodeId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

const INTERVAL: Duration = Duration::from_secs(1);
/// Two keep-alive intervals of the mesh.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("links", move |cx| {
        cx.every(INTERVAL, || Sample);
        LinkMonitor { host: Arc::clone(&host), links: BTreeMap::new() }
    })
}

struct Sample;

struct LinkMonitor {
    host: Arc<Host>,
    links: BTreeMap<(NodeId, Incarnation), Link>,
}

#[derive(Default)]
struct Link {
    /// Bytes received on the open connections. It falls when one closes.
    received: u64,
    /// Counted in samples, so that a pause of this process adds nothing.
    silence: Duration,
    is_cut: bool,
}

impl Link {
    fn sample(&mut self, received: u64, peer: MemberState, timeout: Duration) {
        if received > self.received {
            (self.silence, self.is_cut) = (Duration::ZERO, false);
        } else if received == self.received && peer == MemberState::Alive {
            // Gossip can report a suspect alive again before its next bytes arrive.
            self.silence += INTERVAL;
        }
        self.received = received;
        // A suspect may be down instead.
        self.is_cut |= peer == MemberState::Alive && self.silence >= timeout;
    }
}

impl Actor for LinkMonitor {
    type Message = Sample;

    async fn handle(&mut self, _: Sample, _: &Context<Sample>) -> TaskResult {
        let host = &self.host;
        let received: BTreeMap<NodeId, u64> =
            host.mesh.peers().iter().map(|link| (link.node, link.bytes_received)).collect();
        let (members, timeout) = (host.membership.view(), TIMEOUT + rung_sched::allowance());
        let mut previous = std::mem::take(&mut self.links);
        for peer in members.active().filter(|member| member.node != host.id) {
            let key = (peer.node, peer.incarnation);
            let mut link = previous.remove(&key).unwrap_or_default();
            link.sample(received.get(&peer.node).copied().unwrap_or(0), peer.state, timeout);
            self.links.insert(key, link);
        }
        let cut = self.links.iter().filter(|(_, link)| link.is_cut);
        let unreachable: Vec<NodeId> = cut.map(|((node, _), _)| *node).collect();
        if unreachable != host.soft.mine().unreachable {
            tracing::info!(?unreachable, "the set of live but unreachable nodes changed");
            // The push of this change redials those nodes until they respond.
            host.soft.update(|mine| mine.unreachable = unreachable);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_cut_from_a_long_silence_until_bytes_arrive() {
        let is_cut = |samples: &[u64], peer| {
            let mut link = Link::default();
            samples.iter().for_each(|received| link.sample(*received, peer, TIMEOUT));
            link.is_cut
        };
        assert!(!is_cut(&[5, 5, 5, 6, 6, 6], MemberState::Alive), "keep-alives");
        assert!(!is_cut(&[9, 8, 7, 6, 5, 4], MemberState::Alive), "idle connections close");
        assert!(!is_cut(&[5, 5, 5, 5, 5], MemberState::Suspect));
        assert!(is_cut(&[5, 5, 5, 5, 5, 2, 0], MemberState::Alive), "connections time out");
        assert!(!is_cut(&[5, 5, 5, 5, 5, 0, 1], MemberState::Alive));
    }

    #[test]
    fn the_silence_of_a_suspect_does_not_cut_its_link_when_it_returns() {
        let mut link = Link::default();
        let mut is_cut_after = |samples, peer| {
            (0..samples).for_each(|_| link.sample(0, peer, TIMEOUT));
            link.is_cut
        };
        assert!(!is_cut_after(1, MemberState::Alive));
        assert!(!is_cut_after(6, MemberState::Suspect));
        assert!(!is_cut_after(2, MemberState::Alive));
        assert!(is_cut_after(1, MemberState::Alive));
    }
}
