//! The actor that orders certificates from the certificate authority (CA). It runs on every
//! node, and orders only on the control leader. An order that a crash interrupts starts over.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_acme::{Account, AcmeError, Authority, Proof};
use rung_control_plane::State;
use rung_control_plane::certificates::{Windows, due, trouble};
use rung_host::Host;
use rung_host::clock::now_ms;
use rung_proto::api::IssuedCertificate;
use rung_proto::{Failure, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::time::{sleep, timeout};

/// How often renewals are checked for while the control state does not change.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// A whole order, from the first question to the certificate.
const ORDER: Duration = Duration::from_secs(300);
/// How long balancers may take to know a proof.
const PROVE: Duration = Duration::from_secs(20);
const LOOK_FOR_PROOF: Duration = Duration::from_millis(50);
/// How long a name is left alone that nobody has given an address.
const UNKNOWN_NAME: Duration = Duration::from_secs(600);

struct Orders {
    host: Arc<Host>,
    /// The account, with the authority that it is with.
    account: Option<(Authority, Account)>,
    /// When names were looked up that have no address.
    nowhere: HashMap<String, Instant>,
}

enum OrdersMessage {
    /// The control state has changed, or a renewal may be due.
    Reconcile,
}

pub fn spec(host: Arc<Host>) -> ChildSpec {
    ChildSpec::actor("certificates", move |cx| {
        cx.watch(host.control.watch_state(), || OrdersMessage::Reconcile);
        cx.every(RENEWAL_INTERVAL, || OrdersMessage::Reconcile);
        Orders { host: Arc::clone(&host), account: None, nowhere: HashMap::new() }
    })
}

impl Actor for Orders {
    type Message = OrdersMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        OrdersMessage::Reconcile: OrdersMessage,
        _: &Context<OrdersMessage>,
    ) -> TaskResult {
        if self.host.leads() {
            self.order_due(&self.host.control.state()).await;
        }
        Ok(())
    }
}

impl Orders {
    /// Orders what is due, one after the other.
    async fn order_due(&mut self, state: &State) {
        for order in due(state, &Windows::new(), now_ms()) {
            let name = order.domain;
            let is_asked_for = state.certificates.get(&name).is_some_and(|it| it.wanted);
            if !is_asked_for && name.starts_with("www.") && !self.has_address(&name).await {
                continue;
            }
            tracing::info!(role = "lb", name, "asking for a certificate");
            let ordered = timeout(ORDER, self.order(&name, state)).await;
            let ordered = ordered.unwrap_or_else(|_| Err(took_too_long()));
            let kept = match ordered {
                Ok(()) => Ok(()),
                Err(error) => {
                    let wait = u64::try_from(error.wait.as_millis()).unwrap_or(u64::MAX);
                    let trouble = trouble(&name, error.why, wait, state, now_ms());
                    self.host.no_certificate(name, trouble).await
                }
            };
            // Another node leads, and goes on.
            if let Err(failure) = kept {
                tracing::warn!(role = "lb", %failure, "what became of a certificate was not kept");
                return;
            }
        }
    }

    /// Few sites have an address at `www.` as well, and authorities count failures.
    async fn has_address(&mut self, name: &str) -> bool {
        if self.nowhere.get(name).is_some_and(|since| since.elapsed() < UNKNOWN_NAME) {
            return false;
        }
        let found = timeout(Duration::from_secs(5), tokio::net::lookup_host((name, 80))).await;
        let found =
            found.is_ok_and(|found| found.is_ok_and(|mut addresses| addresses.next().is_some()));
        if !found {
            self.nowhere.insert(name.to_owned(), Instant::now());
        }
        found
    }

    #[tracing::instrument(skip(self, state))]
    async fn order(&mut self, name: &str, state: &State) -> Result<(), AcmeError> {
        let host = Arc::clone(&self.host);
        let account = self.open(state).await?;
        let certified = account.certify(name, |proof| prove(&host, name, proof)).await?;
        let facts = rung_lb::read_pem(&certified.chain, &certified.key).map_err(unusable)?;
        let certificate = IssuedCertificate {
            names: facts.names,
            chain: certified.chain,
            from_ms: facts.from_ms,
            until_ms: facts.until_ms,
        };
        let kept = host.keep_certificate(name.to_owned(), certificate, &certified.key);
        kept.await.map_err(unkept)
    }

    /// The cluster's account with the authority; a new one if there is none.
    async fn open(&mut self, state: &State) -> Result<&Account, AcmeError> {
        let Some(wanted) = &state.authority else { return Err(unusable("no authority")) };
        let mut known = self.host.acme_account().map_err(unkept)?;
        let authority = Authority {
            directory: wanted.directory.clone(),
            ca: wanted.ca.clone(),
            email: wanted.email.clone(),
            external: known.external.clone().map(|external| (external.id, external.key)),
        };
        if self.account.as_ref().is_none_or(|(other, _)| *other != authority) {
            let account = match &known.credentials {
                Some(credentials) => Account::open(&authority, credentials).await?,
                None => {
                    let (account, credentials) = Account::create(&authority).await?;
                    known.credentials = Some(credentials);
                    self.host.keep_acme_account(&known).await.map_err(unkept)?;
                    account
                }
            };
            self.account = Some((authority, account));
        }
        self.account.as_ref().map(|(_, account)| account).ok_or_else(|| unusable("no account"))
    }
}

fn unusable(why: impl Into<String>) -> AcmeError {
    AcmeError { why: why.into(), wait: Duration::ZERO }
}

fn unkept(failure: Failure) -> AcmeError {
    unusable(failure.to_string())
}

fn took_too_long() -> AcmeError {
    unusable("the authority took too long")
}

/// Returns once every balancer that is up gives the answer, or every name server for a whole
/// domain.
async fn prove(host: &Host, name: &str, proof: Proof) -> Result<(), String> {
    let Proof { token, answer } = proof;
    let by = if name.starts_with("*.") { Role::Dns } else { Role::Lb };
    if host.control.state().role(by).owners.is_empty() {
        return Err(format!("no node has the role {by}, which proves that it is ours"));
    }
    let given = host.prove(name.to_owned(), token.clone(), answer).await;
    given.map_err(|failure| failure.to_string())?;
    let until = Instant::now() + PROVE;
    loop {
        let missing = missing(host, by, &token);
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(format!("{} cannot prove anything yet", missing.join(", ")));
        }
        sleep(LOOK_FOR_PROOF).await;
    }
}

/// The nodes with a role that do not know the answer yet.
fn missing(host: &Host, by: Role, token: &str) -> Vec<String> {
    let (state, view) = (host.control.state(), host.view());
    let Some(index) = state.proofs.get(token).map(|proof| proof.index) else {
        return vec![host.name().to_owned()];
    };
    let owners = state.role(by).owners.into_keys().filter(|node| view.is_up(*node));
    let late = owners.filter(|node| {
        let proves = view.soft.get(node).map(|soft| match by {
            Role::Dns => soft.proves_names,
            _ => soft.proves,
        });
        proves.is_none_or(|proves| proves < index)
    });
    late.map(|node| state.node_name(node)).collect()
}
