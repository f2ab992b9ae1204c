//! `ctl history`.

use rung_api::endpoints::{Endpoint, GetHistory};

use crate::args::{HistoryArguments, LogTime};
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::history::{self, Layout};
use crate::wire::encode;

const CLUSTER_OVERVIEW: &str = "requests,error_ratio,latency_p95";
const APP_OVERVIEW: &str = "requests,error_ratio,latency_p95,instance_memory,instance_cpu,\
    replication_lag,queue_depth,workers,cache_hit_ratio,app_metric";
const NODE_OVERVIEW: &str =
    "node_cpu,node_memory,disk_used,network_in,network_out,requests,queries";

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: &HistoryArguments,
) -> Result<Exit, Trouble> {
    let mut result = client.fetch(GetHistory.with_query(query(arguments, now_ms()))).await?;
    if arguments.app.is_some() && !screen.is_json() {
        // It is the same in every row, and would displace the labels that differ.
        result.series.iter_mut().for_each(|series| drop(series.labels.remove("app")));
    }
    let layout = if arguments.step.is_some() { Layout::Steps } else { Layout::Sparklines };
    screen.show(
        &result,
        |result| {
            let mut names = Vec::from_iter(result.series.iter().map(|it| it.metric.clone()));
            names.dedup();
            names
        },
        |result| history::page(result, layout, screen.columns(), screen.color),
    );
    Ok(Exit::Done)
}

fn query(arguments: &HistoryArguments, now_ms: u64) -> String {
    let HistoryArguments { metrics, app, node, by, since, until, step } = arguments;
    let (default_metrics, default_by) = match (app, node) {
        (Some(_), _) => (APP_OVERVIEW, "release,process,queue"),
        (None, Some(_)) => (NODE_OVERVIEW, "app"),
        (None, None) => (CLUSTER_OVERVIEW, "app"),
    };
    let list = |given: &[String], default: &str| {
        Some(if given.is_empty() { default.to_owned() } else { given.join(",") })
    };
    let absolute = |time: &LogTime| match time {
        LogTime::Ago(duration) => {
            u128::from(now_ms).saturating_sub(duration.as_millis()).to_string()
        }
        LogTime::At(ms) => ms.to_string(),
    };
    // A range that ends now follows the node's clock, and gets the resolution of its length.
    let start = match (since, until) {
        (Some(LogTime::Ago(duration)), None) => ("last", Some(duration.as_millis().to_string())),
        _ => ("since", since.as_ref().map(absolute)),
    };
    let parameters = [
        ("metrics", list(metrics, default_metrics)),
        ("by", list(by, default_by)),
        ("app", app.clone()),
        ("node", node.clone()),
        start,
        ("until", until.as_ref().map(absolute)),
        ("step", step.map(|step| step.as_millis().to_string())),
    ];
    let pair = |(name, value): (_, Option<String>)| Some(format!("{name}={}", encode(&value?)));
    Vec::from_iter(parameters.into_iter().filter_map(pair)).join("&")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Arguments, Command};

    #[test]
    fn arguments_become_a_query() {
        let query = |line: &str| {
            let Command::History(arguments) = Arguments::parse_from(line.split(' ')).command else {
                panic!("{line} is another command");
            };
            query(&arguments, 9_000_000).replace("%2C", ",")
        };
        assert_eq!(query("ctl history"), "metrics=requests,error_ratio,latency_p95&by=app");
        assert_eq!(
            query("ctl history errors requests --app a&b --by node --since 1h --step 1m"),
            "metrics=errors,requests&by=node&app=a%26b&last=3600000&step=60000"
        );
        assert_eq!(
            query("ctl history queries --since 1970-01-01T01:00:00Z --until 10m"),
            "metrics=queries&by=app&since=3600000&until=8400000"
        );
    }
}
