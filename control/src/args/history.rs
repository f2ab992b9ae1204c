//! The arguments of `ctl history`.

use std::time::Duration;

use clap::Args;

use super::logs::LogTime;
use crate::render::time::parse_duration;

#[derive(Args, Debug)]
#[command(after_help = "Metrics:\n  \
    Requests   requests, errors, error_ratio, client_errors, request_count,\n             \
    error_count, latency_p50, latency_p95, latency_p99, web_requests\n  \
    Overload   queue_time, service_time, rejected, abandoned, rejected_count,\n             \
    abandoned_count\n  \
    Processes  instances, instance_memory, instance_cpu, workers\n  \
    Databases  queries, query_errors, db_reads, db_writes, replication_lag\n  \
    Queues     queue_depth, queue_unacked, queue_consumers, queue_oldest,\n             \
    jobs_published, jobs_finished\n  \
    Caches     cache_commands, cache_hit_ratio, cache_memory, cdn_requests,\n             \
    cdn_hit_ratio\n  \
    Nodes      node_cpu, node_memory, disk_used, disk_free, network_in, network_out\n  \
    Other      dns_queries, s3_requests, bucket_bytes, app_metric\n\n\
    The resolution is 10s for an hour, 1m for a day, and 30m for 31 days.\n\n\
    Examples:\n  \
    ctl history\n  \
    ctl history --app photos --since 6h\n  \
    ctl history errors --app photos --since 10m --step 30s\n  \
    ctl history queue_depth workers --app photos\n  \
    ctl history disk_used --since 30d -o json")]
pub struct HistoryArguments {
    /// Metrics to show [default: an overview of all apps, of --app, or of --node]
    #[arg(value_name = "METRIC", value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Show only this app or database
    #[arg(short, long)]
    pub app: Option<String>,
    /// Show only this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Labels to group by: app, release, process, instance, queue, shard, tier or node [default:
    /// app; with --app, release and process]
    #[arg(long, value_name = "LABEL,...", value_delimiter = ',')]
    pub by: Vec<String>,
    /// Start of the time range: a duration before now, such as 10m, or a time such as
    /// 2026-11-29T12:00:00Z [default: an hour before its end]
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub since: Option<LogTime>,
    /// End of the time range, in the same forms
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub until: Option<LogTime>,
    /// Show a row of values for each step of this length, instead of sparklines
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub step: Option<Duration>,
}
