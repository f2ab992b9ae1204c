//! A new generation of the cluster.

use std::time::{Duration, Instant};

use rung_proto::api::{Change, ClusterRecovered, RecoverRequest};
use rung_proto::{Code, Failure};

use super::data_centers::wait_until_judged;
use crate::args::{ConsentOptions, Patience};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;

/// How long to wait for suspected nodes to be declared alive or down.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the leader waits for the replicas of a node that has just started.
const OPEN_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(
    screen: &Screen,
    client: &Client,
    consent: ConsentOptions,
) -> Result<Exit, Trouble> {
    let recovered = recover_control(client, consent).await?;
    screen.show(&recovered, |it| vec![it.generation.to_string()], |it| describe(it) + "\n");
    screen.note("`ctl recover --all` shows which stores have also lost their quorum");
    Ok(Exit::Done)
}

/// Recovers the control group if necessary, and then the stores.
pub async fn all(
    screen: &Screen,
    client: &Client,
    consent: ConsentOptions,
) -> Result<Exit, Trouble> {
    match recover_control(client, consent).await {
        Ok(recovered) => screen.note(&describe(&recovered)),
        Err(failure) if failure.code == Code::MajorityReachable => {}
        Err(failure) if failure.code == Code::DataLoss => {
            let what = format!("{}, and recovering the stores may lose writes", failure.what);
            return Err(Failure { what, ..failure }.into());
        }
        Err(failure) => return Err(failure.into()),
    }
    wait_until_judged(client, None, Instant::now() + VERDICT_TIMEOUT).await?;
    let request = mutation::request(Change::RecoverStores { consent: consent.consent() });
    let (deadline, began) = (Deadline::start(Patience { timeout: None }), Instant::now());
    let mut shown = String::new();
    loop {
        match mutation::send(screen, client, &request, deadline).await {
            Err(failure) if failure.code == Code::Unreachable && began.elapsed() < OPEN_TIMEOUT => {
                if shown != failure.what {
                    shown = failure.what;
                    screen.note(&format!("waiting: {}", clean(&shown)));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            answer => return mutation::conclude(screen, client, answer?, deadline).await,
        }
    }
}

async fn recover_control(
    client: &Client,
    consent: ConsentOptions,
) -> Result<ClusterRecovered, Failure> {
    let request =
        RecoverRequest { consent: consent.consent(), requested_by: mutation::requested_by() };
    client.long_change("/api/v1/recover", &request).await
}

fn describe(ClusterRecovered { generation, node, entry, term }: &ClusterRecovered) -> String {
    let node = clean(node);
    format!(
        "started generation {generation} from the control log of {node}, up to entry {entry} of \
         term {term}"
    )
}
