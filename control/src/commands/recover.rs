//! A new generation of the cluster.

use std::time::{Duration, Instant};

use rung_api::endpoints::RecoverCluster;
use rung_api::{Change, ChangeRequest, ClusterRecovered, RecoverRequest};
use rung_proto::{Code, Failure};

use super::data_centers::wait_until_judged;
use crate::args::{ChangeOptions, ConsentOptions, Patience};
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
    let options =
        ChangeOptions { dry_run: false, if_index: None, patience: Patience { timeout: None } };
    stores(screen, client, Change::RecoverStores { consent: consent.consent() }, &options).await
}

/// Runs a change that may recover stores, once the nodes have opened their replicas.
pub async fn stores(
    screen: &Screen,
    client: &Client,
    change: Change,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let (dry_run, if_index) = (options.dry_run, options.if_index);
    let request = ChangeRequest { dry_run, if_index, ..mutation::request(change) };
    let (deadline, began) = (Deadline::start(options.patience), Instant::now());
    // An attempt that the deadline interrupts would have an unknown outcome.
    let timeout = OPEN_TIMEOUT.min(deadline.timeout.saturating_sub(2 * RETRY_INTERVAL));
    let mut shown = String::new();
    loop {
        match mutation::send(screen, client, &request, deadline).await {
            Err(failure) if failure.code == Code::Unreachable && began.elapsed() < timeout => {
                // The code is the same if the connected node itself is down.
                client.status().await?;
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
    client.call(RecoverCluster, &request).await
}

fn describe(ClusterRecovered { generation, node, entry, term }: &ClusterRecovered) -> String {
    let node = clean(node);
    format!(
        "started generation {generation} from the control log of {node}, up to entry {entry} of \
         term {term}"
    )
}
