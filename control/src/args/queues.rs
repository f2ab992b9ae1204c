//! `ctl queue`.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub enum QueueCommand {
    /// List queues with their consumers and the number of waiting jobs
    #[command(after_help = "Examples:\n  ctl queue ls\n  ctl queue ls -o json")]
    Ls(super::AppFilter),
    /// Show a queue and where its jobs are stored
    #[command(after_help = "Example:\n  ctl queue show photos/thumbnails")]
    Show {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
    },
    /// Show the first waiting jobs without consuming them
    #[command(after_help = "Examples:\n  ctl queue peek photos/thumbnails\n  \
        ctl queue peek photos/thumbnails -n 50 -o json")]
    Peek {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
        /// Maximum number to show
        #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=100))]
        jobs: u16,
    },
    /// Delete all waiting jobs in a queue
    #[command(
        after_help = "Jobs that are delivered but not yet acknowledged are not affected. A purge\n\
        cannot be undone.\n\n\
        Example:\n  \
        ctl queue purge photos/thumbnails"
    )]
    Purge {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
    },
    /// Delete a queue and its jobs
    #[command(
        after_help = "Apps declare the queues that they use, usually at startup, which creates them\n\
        again.\n\n\
        Examples:\n  \
        ctl queue rm photos/old --if-empty\n  \
        ctl queue rm photos/old"
    )]
    #[command(name = "rm", alias = "delete")]
    Delete {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
        /// Delete only if no jobs are waiting
        #[arg(long)]
        if_empty: bool,
    },
    /// Show the jobs in a dead-letter queue, with their original queue and the reason
    #[command(
        after_help = "A queue declared with x-dead-letter-exchange sends jobs to that exchange when\n\
        they are rejected, expire or are redelivered too often. Specify the queue that\n\
        receives them.\n\n\
        Example:\n  \
        ctl queue dlq photos/failed"
    )]
    Dlq {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
        /// Maximum number to show
        #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=100))]
        jobs: u16,
    },
    /// Move dead letters back to their original queues
    #[command(
        after_help = "A job is removed from this queue only after it is durable in its original queue.\n\n\
        Examples:\n  \
        ctl queue replay photos/failed -n 1\n  \
        ctl queue replay photos/failed"
    )]
    Replay {
        /// APP/QUEUE, or just QUEUE if only one app has a queue of that name
        queue: String,
        /// Maximum number of jobs [default: all waiting jobs]
        #[arg(short = 'n', long, value_name = "N")]
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        jobs: Option<u64>,
    },
    /// Print the connection URL of an app's queues on this node, including the password
    #[command(
        after_help = "Examples:\n  ctl queue url photos\n  export QUEUE_URL=$(ctl queue url photos)"
    )]
    Url {
        /// App name
        app: String,
    },
}
