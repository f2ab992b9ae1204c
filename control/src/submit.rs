//! Sends a change, and finds out what became of it if the response is lost.

use std::time::Duration;

use rung_api::endpoints::{GetIdempotencyKey, RetryChange, SubmitChange, SubmitKeyedChange};
use rung_api::{ChangeAnswer, ChangeRequest};
use rung_proto::{Code, Failure};

use crate::client::Client;
use crate::output::Screen;

/// Covers a restart of the node and an election on an overloaded cluster.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Makes a change at most once.
///
/// # Errors
/// A refusal, or [`Code::OutcomeUnknown`] if the response was lost and the cluster does not
/// report the outcome within [`RETRY_TIMEOUT`].
pub async fn submit(
    screen: &Screen,
    client: &Client,
    request: &ChangeRequest,
) -> Result<ChangeAnswer, Failure> {
    if request.dry_run {
        return client.call(SubmitChange, request).await;
    }
    let key = client.fetch(GetIdempotencyKey).await?;
    let lost = match client.call(SubmitKeyedChange::new(&key), request).await {
        Err(failure) if failure.code == Code::OutcomeUnknown => failure,
        answered => return answered,
    };
    screen.note("the response was lost; checking whether the change was applied");
    let mut last_error = None;
    let retries = async {
        loop {
            // Only a successful response holds the outcome. An error concerns this attempt alone.
            match client.call(RetryChange::new(&key), request).await {
                Ok(outcome) => return outcome,
                Err(failure) => last_error = Some(failure.code),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(RETRY_TIMEOUT, retries).await;
    outcome.unwrap_or_else(|_| {
        let last = last_error.map_or_else(|| "no response".to_owned(), Code::name);
        let why = format!("{}; retried for {} s ({last})", lost.why, RETRY_TIMEOUT.as_secs());
        Err(lost.because(why))
    })
}
