//! Data centers as wholes, what can be lost, and faults on purpose.

use std::collections::BTreeMap;
use std::time::Instant;

use rung_api::endpoints::{CheckLoss, Endpoint, GetNearNetworks, InjectFault};
use rung_api::{CanLose, Change, DcLocation, Fault, FaultRequest, Node, NodeState, Status};
use rung_proto::{Code, Failure, Prefix, Role};
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{ChangeOptions, ChaosCommand, ConsentOptions, DcCommand, LinkArguments};
use crate::client::Client;
use crate::commands::{AGAIN, geo, recover};
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::{Cell, Table, Tone};
use crate::render::text::clean;

pub async fn dc(screen: &Screen, client: &Client, command: DcCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        DcCommand::Ls => return list(screen, client).await,
        DcCommand::Drain { dc, options } => {
            return mutation::run_move(screen, client, Change::DrainDc { dc }, &options).await;
        }
        DcCommand::Split { shares, near: _, options } => {
            (Change::SplitTraffic { shares: shares.into_iter().collect() }, options)
        }
        DcCommand::Near { dc: None, .. } => return show_near(screen, client).await,
        DcCommand::Near { dc: Some(dc), networks, file, none, options } => {
            let networks = match file {
                Some(file) => geo::read_networks(&file)?,
                None if networks.is_empty() && !none => {
                    let what = format!("no client networks were specified for {dc}");
                    let next = "specify networks, --file or --none";
                    return Err(Failure::new(Code::Usage, what).next(next).into());
                }
                None => networks,
            };
            (Change::SetNear { dc, networks }, options)
        }
        DcCommand::Geo { file: None, none: false, .. } => return geo::show(screen, client).await,
        DcCommand::Geo { file, none: _, options } => {
            let database = match file {
                Some(file) => Some(geo::upload_database(screen, client, file).await?),
                None => None,
            };
            return geo::change(screen, client, Change::SetGeoDatabase { database }, &options)
                .await;
        }
        DcCommand::Locate { dc, at, countries, continents, none: _, options } => {
            let [countries, continents] = [countries, continents]
                .map(|codes| codes.iter().map(|code| code.trim().to_ascii_uppercase()).collect());
            let location = DcLocation { coordinates: at, countries, continents };
            return geo::change(screen, client, Change::LocateDc { dc, location }, &options).await;
        }
        DcCommand::Region { dc, region, none: _, options } => {
            (Change::SetRegion { dc, region }, options)
        }
        DcCommand::Undrain { dc, options } => (Change::UndrainDc { dc }, options),
    };
    mutation::run(screen, client, change, &options).await
}

/// Which networks are near to which data center.
async fn show_near(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let near = client.fetch(GetNearNetworks).await?;
    let names = |near: &BTreeMap<String, Vec<Prefix>>| near.keys().cloned().collect();
    screen.show(&near, names, |near| {
        let mut table = Table::new(&["NETWORK", "NEAR TO"]);
        for (dc, networks) in near {
            for network in networks {
                table.row(vec![network.to_string().into(), dc.as_str().into()]);
            }
        }
        screen.table(&table)
    });
    Ok(Exit::Done)
}

/// One line of `ctl dc ls`.
#[derive(Serialize)]
struct DataCenter {
    name: String,
    nodes: usize,
    up: usize,
    draining: bool,
    /// Of new clients, where they are shared out.
    share: Option<u32>,
    /// The shards of databases whose primaries are there.
    primaries: Vec<String>,
    /// Healthy web processes.
    web: usize,
    /// Nodes that have keys of caches.
    caches: usize,
    /// The apps that are at home there.
    homes: Vec<String>,
    /// By data center.
    round_trips_ms: BTreeMap<String, f64>,
    /// What would not go on without it.
    breaks: Vec<String>,
}

async fn list(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let status = client.status().await?;
    let mut names: Vec<&str> = status.nodes.iter().map(|node| node.dc.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let mut all = Vec::new();
    for name in names {
        let loss = ask_loss(client, &[name.to_owned()]).await?;
        all.push(describe(name, &status, loss.breaks));
    }
    screen.show(
        &all,
        |all| all.iter().map(|dc| dc.name.clone()).collect(),
        |all| {
            let tables = std::iter::once(table(all)).chain(homes_table(all));
            Vec::from_iter(tables.map(|table| screen.table(&table))).join("\n")
        },
    );
    Ok(Exit::Done)
}

fn describe(name: &str, status: &Status, breaks: Vec<String>) -> DataCenter {
    let here = |node: &&Node| node.dc == name;
    let nodes: Vec<&Node> = status.nodes.iter().filter(here).collect();
    let is_here = |node: &str| nodes.iter().any(|other| other.name == node);
    let shards = status.db.iter().filter(|it| it.primary.as_deref().is_some_and(is_here));
    let web = status.apps.iter().flat_map(|app| &app.web.instances);
    let healthy = web.filter(|it| it.state == rung_api::soft::InstanceState::Healthy);
    let at_home = status.apps.iter().filter(|app| app.home.as_deref() == Some(name));
    let round_trips = status.cluster.round_trips.iter().filter_map(|it| {
        let (one, other) = &it.between;
        let (_, peer) = [(one, other), (other, one)].into_iter().find(|(own, _)| *own == name)?;
        Some((peer.clone(), f64::from(it.micros) / 1000.0))
    });
    DataCenter {
        homes: at_home.map(|app| app.name.clone()).collect(),
        round_trips_ms: round_trips.collect(),
        name: name.to_owned(),
        nodes: nodes.len(),
        up: nodes.iter().filter(|node| node.state == NodeState::Alive).count(),
        draining: nodes.iter().all(|node| node.draining),
        share: match status.cluster.shares.is_empty() {
            true => None,
            false => Some(status.cluster.shares.get(name).copied().unwrap_or(0)),
        },
        primaries: shards.map(|shard| format!("{}/{}", shard.database, shard.shard)).collect(),
        web: healthy.filter(|instance| is_here(&instance.node)).count(),
        caches: nodes.iter().filter(|node| node.roles.contains(&Role::Cache)).count(),
        breaks,
    }
}

fn homes_table(all: &[DataCenter]) -> Option<Table> {
    let list = |items: &[String]| if items.is_empty() { "-".to_owned() } else { items.join(", ") };
    let mut table = Table::new(&["DC", "ROUND TRIPS", "HOME OF"]);
    for dc in all {
        let times = dc.round_trips_ms.iter().map(|(dc, ms)| format!("{dc} {ms:.1} ms"));
        let cells = [dc.name.clone(), list(&Vec::from_iter(times)), list(&dc.homes)];
        table.row(cells.map(Cell::from).into());
    }
    all.iter().any(|dc| !dc.round_trips_ms.is_empty() || !dc.homes.is_empty()).then_some(table)
}

fn table(all: &[DataCenter]) -> Table {
    let mut table =
        Table::new(&["DC", "NODES", "SHARE", "WEB", "CACHES", "PRIMARIES", "REDUNDANT"]);
    for dc in all {
        let name = if dc.draining { format!("{} (drained)", dc.name) } else { dc.name.clone() };
        let tone = if dc.up == dc.nodes { Tone::Good } else { Tone::Bad };
        let loss = match dc.breaks.as_slice() {
            [] => Cell::toned("yes", Tone::Good),
            [only] => Cell::toned(format!("no: {only}"), Tone::Warning),
            [first, rest @ ..] => {
                Cell::toned(format!("no: {first}, and {} more", rest.len()), Tone::Warning)
            }
        };
        table.row(vec![
            name.into(),
            Cell::toned(format!("{}/{}", dc.up, dc.nodes), tone),
            dc.share.map_or("near".to_owned(), |share| share.to_string()).into(),
            dc.web.to_string().into(),
            dc.caches.to_string().into(),
            dc.primaries.len().to_string().into(),
            loss,
        ]);
    }
    table
}

async fn ask_loss(client: &Client, wanted: &[String]) -> Result<CanLose, Failure> {
    client.fetch(CheckLoss.with_segments(wanted)).await
}

pub async fn can_lose(
    screen: &Screen,
    client: &Client,
    wanted: Vec<String>,
) -> Result<Exit, Trouble> {
    let loss = ask_loss(client, &wanted).await?;
    screen.show(&loss, |loss| loss.nodes.clone(), answer);
    Ok(if loss.breaks.is_empty() { Exit::Done } else { Exit::Failed })
}

fn answer(loss: &CanLose) -> String {
    let nodes = clean(&loss.nodes.join(" "));
    let verdict = if loss.breaks.is_empty() { "yes: the cluster stays available" } else { "no:" };
    let lines = loss.breaks.iter().chain(&loss.costs).map(|line| format!("  {}\n", clean(line)));
    format!("{verdict} without {nodes}\n{}", lines.collect::<String>())
}

/// Gives a data center up, whether it lives or not.
pub async fn fail_over(
    screen: &Screen,
    client: &Client,
    dc: String,
    consent: ConsentOptions,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let deadline = Instant::now() + options.patience.timeout();
    wait_until_judged(client, Some(&dc), deadline).await?;
    let change = Change::FailOver { dc: dc.clone(), consent: consent.consent() };
    match recover::stores(screen, client, change.clone(), options).await {
        // The control group has lost its majority, too. It comes first.
        Err(trouble) if trouble.failure.code == Code::NoQuorum && !options.dry_run => {
            recover::run(screen, client, consent).await.map_err(|mut trouble| {
                if trouble.failure.code == Code::SurvivorBehind {
                    trouble.failure.next = format!("run `ctl failover {dc}` on that node");
                }
                trouble
            })?;
            let options = ChangeOptions { if_index: None, ..options.clone() };
            recover::stores(screen, client, change, &options).await
        }
        ended => ended,
    }
}

/// A node that is only suspected is about to be known as dead or alive.
pub(super) async fn wait_until_judged(
    client: &Client,
    dc: Option<&str>,
    deadline: Instant,
) -> Result<(), Failure> {
    loop {
        let status = client.status().await?;
        let mut nodes = status.nodes.iter().filter(|node| dc.is_none_or(|dc| node.dc == dc));
        if !nodes.any(|node| node.state == NodeState::Suspect) || Instant::now() >= deadline {
            return Ok(());
        }
        sleep(AGAIN).await;
    }
}

pub async fn chaos(
    screen: &Screen,
    client: &Client,
    command: ChaosCommand,
) -> Result<Exit, Trouble> {
    let (fault, lasts) = match command {
        ChaosCommand::Link(wanted) => {
            let lasts = wanted.lasts;
            (link(wanted), lasts)
        }
        ChaosCommand::Kill { node, if_can_lose } => {
            if if_can_lose {
                let loss = ask_loss(client, std::slice::from_ref(&node)).await?;
                if !loss.breaks.is_empty() {
                    return Err(Failure::new(Code::Precondition, format!("{node} was not killed"))
                        .because(loss.breaks.join("; "))
                        .into());
                }
            }
            (Fault::Kill { node }, std::time::Duration::ZERO)
        }
        ChaosCommand::Pause { node, lasts } => (Fault::Pause { node }, lasts),
        ChaosCommand::StallDisk { node, lasts } => (Fault::StallDisk { node }, lasts),
        ChaosCommand::Crash { node, actor } => {
            (Fault::Crash { node, actor }, std::time::Duration::ZERO)
        }
    };
    let for_ms = u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX);
    let request = FaultRequest { fault, for_ms, requested_by: mutation::requested_by() };
    let done = client.call(InjectFault, &request).await?;
    screen.show(
        &done,
        |done| done.nodes.clone(),
        |done| format!("applied on {}\n", clean(&done.nodes.join(" "))),
    );
    if !done.silent.is_empty() {
        let silent = clean(&done.silent.join(" "));
        screen.note(&format!(
            "{silent} did not respond; simulated faults there expire automatically"
        ));
    }
    Ok(Exit::Done)
}

fn link(wanted: LinkArguments) -> Fault {
    let between = [wanted.one, wanted.other];
    if wanted.heal {
        return Fault::Heal { between };
    }
    let delay_ms = wanted.delay.map_or(0, |delay| delay.as_millis());
    Fault::Link {
        between,
        delay_ms: u32::try_from(delay_ms).unwrap_or(u32::MAX),
        loss: wanted.loss.unwrap_or(0.0),
        bytes_per_second: wanted.rate,
        cut: wanted.cut,
    }
}
