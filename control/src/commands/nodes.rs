//! Nodes and roles.

use std::time::Duration;

use rung_api::{Change, Rebalance};
use rung_proto::{Code, Failure, Role};

use crate::args::{Count, NodeCommand, RebalanceSetting, RoleCommand, Scaled};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::overview;

pub async fn node(screen: &Screen, client: &Client, command: NodeCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        NodeCommand::Ls => return list(screen, client).await,
        NodeCommand::Drain { node, options } => {
            return mutation::run_move(screen, client, Change::Drain { node }, &options).await;
        }
        NodeCommand::Cordon { node, options } => (Change::Cordon { node, on: true }, options),
        NodeCommand::Uncordon { node, options } => (Change::Cordon { node, on: false }, options),
        NodeCommand::Remove { node, consent, options } => {
            (Change::RemoveNode { node, consent: consent.consent() }, options)
        }
    };
    mutation::run(screen, client, change, &options).await
}

async fn list(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let status = client.status().await?;
    screen.show(
        &status.nodes,
        |nodes| nodes.iter().map(|node| node.name.clone()).collect(),
        |nodes| screen.table(&overview::nodes(nodes, screen.is_wide())),
    );
    Ok(Exit::Done)
}

pub async fn role(screen: &Screen, client: &Client, command: RoleCommand) -> Result<Exit, Trouble> {
    match command {
        RoleCommand::Add { node, role, options } => {
            mutation::run(screen, client, Change::AddRole { node, role }, &options).await
        }
        RoleCommand::Rm { node, role, options } => {
            mutation::run_move(screen, client, Change::RemoveRole { node, role }, &options).await
        }
    }
}

/// The change of `ctl scale`: processes of apps, or nodes for the other roles.
pub fn scale(
    what: Scaled,
    count: Count,
    target_wait: Option<Duration>,
    app: Option<String>,
) -> Result<Change, Failure> {
    let usage = |what: &str, next: &str| Err(Failure::new(Code::Usage, what).next(next));
    let (app, process) = match (what, app) {
        (Scaled::Role(Role::Web), app) => match count.fixed() {
            Some(count) if target_wait.is_none() => return Ok(Change::ScaleWeb { app, count }),
            _ => (app, Some(Role::Web.name().to_owned())),
        },
        (Scaled::Workers, app) => (app, None),
        (Scaled::Process { app, name }, None) => (Some(app), Some(name)),
        (Scaled::Role(_) | Scaled::Replicas, Some(_)) => {
            return usage("--app applies only to web and workers", "omit --app");
        }
        (Scaled::Process { .. }, Some(_)) => {
            return usage("the app is specified twice", "omit --app");
        }
        (what @ (Scaled::Role(_) | Scaled::Replicas), None) => {
            let Some(count) = count.fixed().filter(|_| target_wait.is_none()) else {
                return usage(
                    "only web processes and workers support autoscaling",
                    "specify a single number, without --target-wait",
                );
            };
            return Ok(match what {
                Scaled::Role(role) => Change::ScaleRole { role, count },
                // The primary is a copy, too.
                _ => Change::ScaleRole { role: Role::Db, count: count.saturating_add(1) },
            });
        }
    };
    let Count { min, max } = count;
    let target_wait_ms =
        target_wait.map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
    Ok(Change::ScaleProcesses { app, process, min, max, target_wait_ms })
}

/// The change of `ctl scale --pool`.
pub fn scale_pool(what: &Scaled, size: Option<u32>) -> Result<Change, Failure> {
    match *what {
        Scaled::Role(role) => Ok(Change::ScalePool { role, size }),
        _ => Err(Failure::new(Code::Usage, "only store roles have a pool")
            .next("use --pool with db, queue, files or redis")),
    }
}

/// Applies the `--database` of `ctl scale`.
pub fn limit_to_database(change: Change, database: Option<String>) -> Result<Change, Failure> {
    match (change, database) {
        (change, None) => Ok(change),
        (Change::ScaleRole { role: Role::Db, count }, Some(database)) => {
            Ok(Change::ScaleDatabase { database, count })
        }
        _ => Err(Failure::new(Code::Usage, "--database applies only to replicas")
            .next("omit --database")),
    }
}

/// The change of `ctl rebalance`.
pub fn rebalance(setting: Option<RebalanceSetting>, dry_run: bool) -> Change {
    let action = match setting {
        None if dry_run => Rebalance::Preview,
        None => Rebalance::Start,
        Some(RebalanceSetting::On) => Rebalance::On,
        Some(RebalanceSetting::Off) => Rebalance::Off,
        Some(RebalanceSetting::Unpin) => Rebalance::Unpin,
    };
    Change::Rebalance { action }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `ctl scale` with these words asks for.
    fn asks(what: &str, count: &str, wait: Option<u64>, app: Option<&str>) -> Result<Change, Code> {
        let count = count.parse().map_err(|_| Code::Usage)?;
        let wait = wait.map(Duration::from_secs);
        let what = what.parse().map_err(|_| Code::Usage)?;
        scale(what, count, wait, app.map(str::to_owned)).map_err(|failure| failure.code)
    }

    #[test]
    fn web_is_scaled_by_instances_and_other_roles_by_nodes() {
        assert_eq!(asks("web", "4", None, None), Ok(Change::ScaleWeb { app: None, count: 4 }));
        let two = |role| Ok(Change::ScaleRole { role, count: 2 });
        assert_eq!(asks("lb", "2", None, None), two(Role::Lb));
        assert_eq!(asks("queue", "2", None, None), two(Role::Queue));
        assert_eq!(asks("lb", "2", None, Some("photos")), Err(Code::Usage));
        assert_eq!(asks("lb", "2..3", None, None), Err(Code::Usage));
        assert_eq!(asks("lb", "2", Some(1), None), Err(Code::Usage));
    }

    #[test]
    fn replicas_are_counted_without_the_primary() {
        let two = Change::ScaleRole { role: Role::Db, count: 3 };
        assert_eq!(asks("replicas", "2", None, None), Ok(two));
    }

    #[test]
    fn processes_have_a_number_or_bounds() {
        let processes = |app: Option<&str>, process: Option<&str>, (min, max), target_wait_ms| {
            let (app, process) = (app.map(str::to_owned), process.map(str::to_owned));
            Ok(Change::ScaleProcesses { app, process, min, max, target_wait_ms })
        };
        assert_eq!(asks("workers", "4", None, None), processes(None, None, (4, 4), None));
        let range = processes(Some("photos"), None, (0, 50), Some(2000));
        assert_eq!(asks("workers", "0..50", Some(2), Some("photos")), range);
        let resize = processes(Some("photos"), Some("resize"), (4, 4), None);
        assert_eq!(asks("photos/resize", "4", None, None), resize);
        assert_eq!(asks("web", "2..8", None, None), processes(None, Some("web"), (2, 8), None));
        for (what, count) in [("workers", "8..2"), ("workers", "2.."), ("/a", "1"), ("x", "1")] {
            assert_eq!(asks(what, count, None, None), Err(Code::Usage), "{what} {count}");
        }
    }
}
