//! `ctl cdn`.

use clap::{ArgGroup, Subcommand};

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum CdnCommand {
    /// List the cached objects that served the most bytes without the app
    #[command(
        after_help = "Load balancers cache the responses of apps with [cdn] in rung.toml. Of other apps,\n\
        only immutable assets are cached.\n\n\
        Examples:\n  \
        ctl cdn top\n  \
        ctl cdn top -n 100 -o json"
    )]
    Top {
        /// Maximum number to show
        #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
        assets: u32,
    },
    /// List the least recently requested cached objects
    #[command(
        after_help = "When the cache is full, rarely requested objects are evicted first.\n\n\
        Example:\n  \
        ctl cdn cold"
    )]
    Cold {
        /// Maximum number to show
        #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
        assets: u32,
    },
    /// Purge cached responses from all edges before they expire
    #[command(group = ArgGroup::new("what").required(true))]
    #[command(
        after_help = "An edge that is offline applies the purge before it serves again. A trailing *\n\
        in the URL matches any suffix. Apps tag responses with the Surrogate-Key or\n\
        Cache-Tag header. Purging the URL of a deleted [static] file also withdraws it\n\
        from earlier releases.\n\n\
        Examples:\n  \
        ctl cdn purge https://photos.test/logo.png\n  \
        ctl cdn purge 'photos.test/albums/*'\n  \
        ctl cdn purge --tag album-7\n  \
        ctl cdn purge --app photos"
    )]
    Purge {
        /// URL to purge, for HTTP and HTTPS on all ports
        #[arg(group = "what")]
        url: Option<String>,
        /// Purge all responses with this tag
        #[arg(long, group = "what", value_name = "TAG")]
        tag: Option<String>,
        /// Purge all responses of this app
        #[arg(short, long, group = "what", value_name = "APP")]
        app: Option<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
