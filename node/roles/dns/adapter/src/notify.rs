//! The actor that sends NOTIFY messages to secondary name servers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_dns::{Notification, NotifyError, TransferKey, Transfers};
use rung_host::finding;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::time::Instant;

use crate::DnsRole;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// After this time, a round starts no further message, so that a slow secondary cannot delay the
/// next change for the others.
const ROUND: Duration = Duration::from_secs(3);

/// A secondary, and the zones that this name server is ready to transfer to it.
#[derive(Clone, PartialEq)]
pub struct Recipient {
    from: IpAddr,
    to: SocketAddr,
    key: TransferKey,
    serial: u32,
    apexes: Vec<String>,
}

/// Why the latest NOTIFY to a secondary failed.
pub type Errors = BTreeMap<SocketAddr, String>;

pub fn recipients(me: NodeId, state: &State, transfers: &Transfers) -> Vec<Recipient> {
    let mut recipients = Vec::new();
    for key in &transfers.keys {
        let Some(record) = state.transfers.secondaries.get(&key.name) else { continue };
        let apexes = transfers.zones.iter().map(|zone| &zone.apex).filter(|it| key.allows(it));
        recipients.extend(record.secondary.notify.iter().map(|to| Recipient {
            from: source(me, state, *to),
            to: *to,
            key: key.clone(),
            serial: state.zone_serial(),
            apexes: apexes.clone().cloned().collect(),
        }));
    }
    recipients
}

/// The address that the name server listens on, which the secondary knows as a primary.
fn source(me: NodeId, state: &State, to: SocketAddr) -> IpAddr {
    let mut addresses = state.nodes.get(&me).into_iter().flat_map(|node| node.public_addresses());
    match addresses.find(|address| address.local.is_ipv4() == to.is_ipv4()) {
        Some(address) => address.local,
        None if to.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
        None => Ipv6Addr::UNSPECIFIED.into(),
    }
}

pub fn findings(errors: &Errors) -> Vec<Finding> {
    let next = "check that it is reachable, has the key, and lists this node as a primary";
    let describe = |(to, error)| format!("the secondary {to} did not accept a NOTIFY: {error}");
    errors.iter().map(|it| finding(Severity::Warning, "dns", describe(it), next)).collect()
}

enum NotifyMessage {
    ZonesChanged,
    Retry,
}

struct Notifier {
    role: Arc<DnsRole>,
    /// Each with the zones whose NOTIFY has had no response yet.
    pending: Vec<Recipient>,
    delay: Duration,
    retry: Timer,
}

pub fn spec(role: Arc<DnsRole>) -> ChildSpec {
    ChildSpec::actor("dns-notify", move |cx| {
        cx.watch(role.recipients.subscribe(), || NotifyMessage::ZonesChanged);
        cx.notify(NotifyMessage::ZonesChanged);
        let retry = cx.timer(|| NotifyMessage::Retry);
        Notifier { role: Arc::clone(&role), pending: Vec::new(), delay: MIN_RETRY_DELAY, retry }
    })
}

impl Actor for Notifier {
    type Message = NotifyMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: NotifyMessage, _: &Context<NotifyMessage>) -> TaskResult {
        if matches!(message, NotifyMessage::ZonesChanged) {
            self.pending = self.role.recipients.borrow().clone();
            self.delay = MIN_RETRY_DELAY;
            let is_known = |to: &SocketAddr| self.pending.iter().any(|it| it.to == *to);
            self.role.notify_errors.send_modify(|errors| errors.retain(|to, _| is_known(to)));
        }
        let results = join_all(self.pending.iter_mut().map(notify)).await;
        self.role.notify_errors.send_modify(|errors| {
            for (recipient, result) in self.pending.iter().zip(&results) {
                record(errors, recipient.to, result.as_ref().err());
            }
        });
        self.pending.retain(|recipient| !recipient.apexes.is_empty());
        if !self.pending.is_empty() {
            self.retry.set(self.delay);
            self.delay = (self.delay * 2).min(MAX_RETRY_DELAY);
        }
        Ok(())
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.role.notify_errors.send_replace(Errors::new());
    }
}

/// Notifies a secondary of its zones in turn, and removes those that got a response. A rejection
/// is an error only if it accepts none, because it need not serve every zone that its key allows.
async fn notify(recipient: &mut Recipient) -> Result<(), NotifyError> {
    let (from, to, key) = (recipient.from, recipient.to, &recipient.key);
    let (mut has_accepted, mut rejection) = (false, None);
    let deadline = Instant::now() + ROUND;
    while let Some(apex) = recipient.apexes.last().filter(|_| Instant::now() < deadline) {
        let notification = Notification { from, to, apex, key };
        match notification.send().await {
            Ok(()) => has_accepted = true,
            Err(error @ NotifyError::Rejected(_)) => rejection = Some(error),
            Err(error) => return Err(error),
        }
        recipient.apexes.pop();
    }
    rejection.filter(|_| !has_accepted).map_or(Ok(()), Err)
}

fn record(errors: &mut Errors, to: SocketAddr, error: Option<&NotifyError>) {
    let Some(error) = error else {
        errors.remove(&to);
        return;
    };
    if errors.insert(to, error.to_string()).is_none() {
        tracing::warn!(role = "dns", secondary = %to, %error, "a NOTIFY failed");
    }
}
