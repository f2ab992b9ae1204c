//! The requests of `ctl alert`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_alerts::{Notification, SendError, has_quorum, send};
use rung_api::ReceiverTest;
use rung_api::endpoints::AlertApi;
use rung_control_plane::State;
use rung_host::handle::role::respond;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure};
use tokio::time::timeout;

use crate::Alerting;
use crate::delivery::record_failure;

/// Shorter than the deadline of an admin request.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);

pub(crate) async fn answer(alerting: &Alerting, endpoint: AlertApi) -> Result<Bytes, Failure> {
    match endpoint {
        AlertApi::ListAlerts(it) => {
            respond(&it, &rung_alerts::list(&alerting.host.control.state(), now_ms()))
        }
        AlertApi::TestReceivers(it) => respond(&it, &test(alerting, None).await?),
        AlertApi::TestReceiver(it) => respond(&it, &test(alerting, Some(&it.receiver)).await?),
    }
}

async fn test(alerting: &Alerting, only: Option<&str>) -> Result<Vec<ReceiverTest>, Failure> {
    let state = alerting.host.control.state();
    let mut names: Vec<&str> = state.alerting.receivers.keys().map(String::as_str).collect();
    names.retain(|name| only.is_none_or(|only| only == *name));
    if names.is_empty() {
        let what = only.map_or("there are no receivers".to_owned(), |name| {
            format!("there is no receiver {name}")
        });
        return Err(Failure::new(Code::NotFound, what)
            .next("`ctl alert ls` lists the receivers, and `ctl alert add` adds one"));
    }
    alerting.endpoints.refresh(&alerting.host).await;
    let tests: Vec<_> = names.into_iter().map(|name| test_one(alerting, &state, name)).collect();
    Ok(join_all(tests).await)
}

async fn test_one(alerting: &Alerting, state: &State, receiver: &str) -> ReceiverTest {
    let node = alerting.host.name().to_owned();
    let notification = Notification::test(&state.cluster, &node, now_ms());
    let error = match alerting.endpoints.get(state, receiver) {
        Some(endpoint) => {
            let sent = timeout(TEST_TIMEOUT, send(&endpoint, &notification, &alerting.environment));
            let outcome = sent.await.unwrap_or(Err(SendError::Timeout(TEST_TIMEOUT)));
            outcome.err().map(|error| error.to_string())
        }
        None => Some("this node has not received the receiver's endpoint".to_owned()),
    };
    // Otherwise a failure would stay listed until the next alert, if none is pending.
    if error.is_none() && has_quorum(&alerting.host.view()) {
        record_failure(alerting, state, receiver, None).await;
    }
    ReceiverTest { receiver: receiver.to_owned(), node, error }
}
