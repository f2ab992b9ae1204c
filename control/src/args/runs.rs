//! `ctl run`, `ctl cron` and `ctl op`.

use clap::{Args, Subcommand};

use super::{ChangeOptions, Patience};

#[derive(Args, Debug)]
#[command(
    after_help = "The command runs on a node, in a new process of the current release. No shell\n\
    interprets it. Standard input, output and signals are forwarded, and ctl exits\n\
    with the command's exit code. The command is stopped if ctl disconnects.\n\n\
    Examples:\n  \
    ctl run shop -- python manage.py createsuperuser\n  \
    ctl run shop -- bash\n  \
    ctl run --local shop-staging -- npm run dev\n  \
    ctl run shop -- sh -c 'echo $DATABASE_URL'\n  \
    ctl run shop -- python manage.py dumpdata > dump.json"
)]
pub struct RunArguments {
    /// App name, or APP/SERVICE in a Compose project
    pub app: String,
    /// Program and arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub argv: Vec<String>,
    /// Do not allocate a pseudo-terminal, even if standard input and output are terminals
    #[arg(long)]
    pub no_tty: bool,
    /// Run the command on this machine, with the variables of the app's stores
    #[arg(long, conflicts_with = "no_tty")]
    pub local: bool,
}

#[derive(Subcommand, Debug)]
pub enum CronCommand {
    /// List cron jobs with their last result and next due time
    #[command(after_help = "Examples:\n  ctl cron ls\n  ctl cron ls shop -o wide")]
    Ls {
        /// App name [default: all apps]
        app: Option<String>,
    },
    /// Run a cron job now and stream its output; its schedule does not change
    #[command(after_help = "Example:\n  ctl cron run shop cleanup")]
    Run {
        /// App name
        app: String,
        /// Job name, as in [cron.NAME]
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Subcommand, Debug)]
pub enum OpCommand {
    /// List running and recent operations
    #[command(after_help = "Examples:\n  ctl op ls\n  ctl op ls -o wide")]
    Ls(super::AppFilter),
    /// Show an operation and its steps
    #[command(after_help = "Example:\n  ctl op show 12")]
    Show {
        /// Operation ID
        id: u64,
    },
    /// Stream an operation's steps until it finishes
    #[command(
        after_help = "Exits with the same code as the command that started the operation.\n\n\
        Example:\n  \
        ctl op watch 12"
    )]
    Watch {
        /// Operation ID
        id: u64,
        #[command(flatten)]
        patience: Patience,
    },
    /// Cancel a deploy, rollback, change of variables, run, upgrade, drain or node removal
    #[command(
        after_help = "A running build or release command is stopped. What a release command has\n\
        already done, such as a committed migration, is not undone.\n\n\
        Example:\n  \
        ctl op cancel 12"
    )]
    Cancel {
        /// Operation ID
        id: u64,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
