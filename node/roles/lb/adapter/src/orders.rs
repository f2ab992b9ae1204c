//! The actor that orders certificates from the certificate authority (CA). It runs on every
//! node, and orders only on the control leader. An order that a crash interrupts starts over.

mod challenges;
mod customers;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_acme::{AcmeError, Authority, Client, Request};
use rung_api::{CertificateAuthority, IssuedCertificate};
use rung_certificate::CertificateError;
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::{Order, covers, due, merged_companions, trouble};
use rung_control_plane::state::MAX_CERTIFICATES;
use rung_host::Host;
use rung_host::machine::clock::now_ms;
use rung_proto::Failure;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::time::timeout;

use self::challenges::ClusterHooks;
use self::customers::{Customers, Outcome};
use self::windows::RenewalWindows;

/// How often renewals are checked for while the control state does not change.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// A whole order, including its repetitions with fewer names.
const ORDER_TIMEOUT: Duration = Duration::from_secs(480);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a name without an address is not looked up again.
const NO_ADDRESS_DELAY: Duration = Duration::from_secs(600);
/// Prevents a loop if a new certificate is due at once, for example because a clock is wrong.
const MIN_RENEWAL_GAP: Duration = Duration::from_secs(3600);
/// How long renewal information is not queried after the CA was unreachable.
const POLL_RETRY_DELAY: Duration = Duration::from_secs(900);
/// How often the log repeats that the cluster has too many certificates.
const LIMIT_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error(transparent)]
    Acme(#[from] AcmeError),
    #[error("the CA sent an unusable certificate: {0}")]
    Unusable(#[from] CertificateError),
    #[error("the CA sent a certificate for other names")]
    WrongNames,
    #[error(transparent)]
    Cluster(#[from] Failure),
}

impl OrderError {
    fn retry_after(&self) -> Duration {
        match self {
            Self::Acme(error) => error.retry_after(),
            _ => Duration::ZERO,
        }
    }
}

struct Orders {
    host: Arc<Host>,
    /// The CA to which `pacing` and `windows` apply.
    authority: Option<CertificateAuthority>,
    pacing: Pacing,
    windows: RenewalWindows,
    customers: Customers,
}

/// Places single orders.
struct Orderer {
    host: Arc<Host>,
}

/// The times before which something is not attempted. `ctl cert renew` ignores them.
#[derive(Default)]
struct Pacing {
    /// Any order, after the CA has announced downtime.
    orders: Option<Instant>,
    polls: Option<Instant>,
    limit_warning: Option<Instant>,
    lookups: BTreeMap<String, Instant>,
    renewals: BTreeMap<String, Instant>,
}

/// What must wait after an order.
#[derive(Clone, Copy)]
enum Pause {
    None,
    Renewal(Duration),
    Orders(Duration),
}

enum OrdersMessage {
    /// The control state has changed, or a renewal may be due.
    Reconcile,
    /// The attempt for a customer's domain has ended.
    Finished(String, Outcome),
}

pub fn spec(host: Arc<Host>) -> ChildSpec {
    ChildSpec::actor("certificates", move |cx| {
        cx.watch(host.control.watch_state(), || OrdersMessage::Reconcile);
        cx.every(RENEWAL_INTERVAL, || OrdersMessage::Reconcile);
        let (pacing, windows) = Default::default();
        Orders {
            host: Arc::clone(&host),
            authority: None,
            pacing,
            windows,
            customers: Customers::new(cx),
        }
    })
}

impl Actor for Orders {
    type Message = OrdersMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: OrdersMessage, cx: &Context<OrdersMessage>) -> TaskResult {
        if let OrdersMessage::Finished(domain, outcome) = message {
            if let Outcome::Ordered(pause) = outcome {
                self.pacing.apply(&domain, pause);
            }
            self.customers.finish(domain, outcome);
        } else if let Err(failure) = Box::pin(self.reconcile()).await {
            tracing::warn!(role = "lb", %failure, "the result of an order was not stored");
        }
        self.customers.start(&self.host, &self.pacing, cx);
        Ok(())
    }
}

impl Orders {
    /// Places the due orders one after the other. Each is planned from the current state, since
    /// the previous one may have covered its name.
    async fn reconcile(&mut self) -> Result<(), Failure> {
        let mut attempted = BTreeSet::new();
        while self.host.leads() {
            let state = self.host.control.state();
            if self.authority != state.authority {
                self.authority.clone_from(&state.authority);
                (self.pacing, self.windows) = Default::default();
            }
            let Some(authority) = &state.authority else { break };
            self.pacing.expire(&state);
            let is_next =
                |order: &Order| !attempted.contains(&order.domain) && self.pacing.allows(order);
            let (orders, excess) = by_capacity(due(&state, &self.windows.known, now_ms()), &state);
            let next = orders.into_iter().find(is_next);
            self.warn_of_limit(&excess);
            let Some(order) = next else {
                self.poll_windows(authority, &state).await;
                break;
            };
            attempted.insert(order.domain.clone());
            if order.is_requested || !order.is_implicit || self.has_address(&order.domain).await {
                let pause = self.orderer().place(&order, authority, &state).await?;
                self.pacing.apply(&order.domain, pause);
            }
        }
        Ok(())
    }

    fn orderer(&self) -> Orderer {
        Orderer { host: Arc::clone(&self.host) }
    }

    fn warn_of_limit(&mut self, excess: &[Order]) {
        let (Some(order), None) = (excess.first(), self.pacing.limit_warning) else { return };
        self.pacing.limit_warning = Some(Instant::now() + LIMIT_WARNING_INTERVAL);
        tracing::warn!(
            role = "lb",
            domain = order.domain,
            max = MAX_CERTIFICATES,
            "the cluster has too many certificates to order another; `ctl cert rm` unused ones"
        );
    }

    /// Few sites have an address at `www.` as well, and CAs count failures.
    async fn has_address(&mut self, name: &str) -> bool {
        let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 80))).await;
        let found =
            found.is_ok_and(|found| found.is_ok_and(|mut addresses| addresses.next().is_some()));
        if !found {
            self.pacing.lookups.insert(name.to_owned(), Instant::now() + NO_ADDRESS_DELAY);
        }
        found
    }

    async fn poll_windows(&mut self, authority: &CertificateAuthority, state: &State) {
        let due = self.windows.due(state);
        if due.is_empty() || self.pacing.polls.is_some() || self.pacing.orders.is_some() {
            return;
        }
        let polled = match self.orderer().client(authority).await {
            Ok(client) => self.windows.poll(&client, &due).await.map_err(OrderError::from),
            Err(error) => Err(error),
        };
        if let Err(error) = polled {
            tracing::warn!(role = "lb", %error, "renewal information is unavailable");
            self.pacing.polls = Some(Instant::now() + POLL_RETRY_DELAY.max(error.retry_after()));
        }
    }
}

impl Orderer {
    /// Stores the certificate, or the cause of the failure.
    #[tracing::instrument(skip_all, fields(domain = order.domain))]
    async fn place(
        &self,
        order: &Order,
        authority: &CertificateAuthority,
        state: &State,
    ) -> Result<Pause, Failure> {
        tracing::info!(role = "lb", "ordering a certificate");
        let ordered = timeout(ORDER_TIMEOUT, Box::pin(self.order(order, authority, state))).await;
        let timed_out = |_| Err(AcmeError::Timeout { retry_after: Duration::ZERO }.into());
        let error = match ordered.unwrap_or_else(timed_out) {
            Ok(gap) => return Ok(Pause::Renewal(gap)),
            Err(error) => error,
        };
        let is_down = matches!(error, OrderError::Acme(AcmeError::Unavailable { .. }));
        let delay_ms = u64::try_from(error.retry_after().as_millis()).unwrap_or(u64::MAX);
        let trouble = trouble(&order.domain, error.to_string(), delay_ms, state, now_ms());
        self.host.no_certificate(order.domain.clone(), trouble).await?;
        Ok(if is_down { Pause::Orders(error.retry_after()) } else { Pause::None })
    }

    async fn order(
        &self,
        order: &Order,
        authority: &CertificateAuthority,
        state: &State,
    ) -> Result<Duration, OrderError> {
        let Order { domain, required, optional, .. } = order;
        let required = [std::slice::from_ref(domain), required].concat();
        let current =
            state.certificates.get(domain).filter(|it| !it.given && !it.has_sealed_chain());
        let replaces = current.and_then(|it| it.issued.as_ref()).map(|it| it.chain.as_str());
        let request = Request { required: &required, optional, replaces };
        let hooks = ClusterHooks { host: &self.host, domain };
        let certified = self.client(authority).await?.certify(request, &hooks).await?;
        for (name, cause) in &certified.omitted {
            tracing::info!(role = "lb", name, cause, "a name was left out of the certificate");
        }
        let keyed =
            rung_certificate::read(&[certified.chain.as_bytes(), certified.key.as_bytes()])?;
        let issued = crate::listing::issued(&keyed);
        if !covers(&issued, domain) {
            return Err(OrderError::WrongNames);
        }
        let lifetime = Duration::from_millis(issued.until_ms.saturating_sub(issued.from_ms));

        self.store(domain, issued, &keyed.key_pem(), state).await?;
        Ok(MIN_RENEWAL_GAP.min(lifetime / 4))
    }

    /// `before` is the state from which the order was planned.
    async fn store(
        &self,
        domain: &str,
        issued: IssuedCertificate,
        key: &str,
        before: &State,
    ) -> Result<(), Failure> {
        let state = self.host.control.state();
        let version = |state: &State| state.certificates.get(domain).map(|record| record.version);
        let is_added = state.certificates.get(domain).is_some_and(|record| record.given);
        if is_added && version(&state) != version(before) {
            tracing::info!(role = "lb", "keeping the certificate that was added during the order");
            return Ok(());
        }
        let merged = merged_companions(domain, &issued, &state);
        self.host.keep_certificate(domain.to_owned(), issued, key).await?;
        for companion in merged {
            self.host.remove_certificate(companion).await?;
        }
        Ok(())
    }

    /// A new client each time, so that changes of the account and the trust store apply.
    async fn client(&self, authority: &CertificateAuthority) -> Result<Client, OrderError> {
        let account = self.host.acme_account()?;
        let CertificateAuthority { directory, ca, email } = authority.clone();
        let external = account.external.map(|external| (external.id, external.key));
        let authority = Authority { directory, ca, email, external };
        Ok(Client::open(authority, account.credentials.as_deref()).await?)
    }
}

/// The orders whose result the control state can store, and the others. Without a stored result
/// there is no back-off, so the CA would issue the same certificate until its rate limit.
fn by_capacity(orders: Vec<Order>, state: &State) -> (Vec<Order>, Vec<Order>) {
    orders.into_iter().partition(|it| state.has_room_for_certificate(&it.domain))
}

impl Pacing {
    fn apply(&mut self, domain: &str, pause: Pause) {
        match pause {
            Pause::None => {}
            Pause::Renewal(gap) => {
                _ = self.renewals.insert(domain.to_owned(), Instant::now() + gap)
            }
            Pause::Orders(delay) => self.orders = Some(Instant::now() + delay),
        }
    }

    fn expire(&mut self, state: &State) {
        let now = Instant::now();
        self.orders.take_if(|until| *until <= now);
        self.polls.take_if(|until| *until <= now);
        self.limit_warning.take_if(|until| *until <= now);
        self.lookups.retain(|_, until| *until > now);
        self.renewals.retain(|name, until| *until > now && state.certificates.contains_key(name));
    }

    fn allows(&self, order: &Order) -> bool {
        let is_delayed = self.orders.is_some()
            || self.renewals.contains_key(&order.domain)
            || (order.is_implicit && self.lookups.contains_key(&order.domain));
        order.is_requested || !is_delayed
    }
}

#[cfg(test)]
mod tests {
    use rung_control_plane::state::CertificateRecord;

    use super::*;

    #[test]
    fn at_the_limit_certificates_are_renewed_but_no_new_one_is_ordered() {
        let order = |domain: &str| Order {
            domain: domain.to_owned(),
            required: Vec::new(),
            optional: Vec::new(),
            is_implicit: false,
            is_requested: false,
        };
        let (new, renewal) = (order("new.test"), order("1.test"));
        let both = vec![new.clone(), renewal.clone()];
        let mut state = State::default();
        for number in 1..MAX_CERTIFICATES {
            state.certificates.insert(format!("{number}.test"), CertificateRecord::default());
        }
        assert_eq!(by_capacity(both.clone(), &state), (both.clone(), Vec::new()));
        state.certificates.insert("last.test".to_owned(), CertificateRecord::default());
        assert_eq!(by_capacity(both, &state), (vec![renewal], vec![new]));
    }
}
