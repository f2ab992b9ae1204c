//! `ctl db upgrade`.

use std::time::Duration;

use rung_api::{Change, DatabaseUpgrade};

use crate::args::DbUpgradeArguments;
use crate::client::Client;
use crate::deletion::Deletion;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: DbUpgradeArguments,
) -> Result<Exit, Trouble> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (keep_ms, max_pause_ms) = (millis(arguments.keep), millis(arguments.max_pause));
    let DbUpgradeArguments { database, to, rollback, accept_data_loss, options, .. } = arguments;
    let change = match to {
        Some(major) => DatabaseUpgrade::To { major, keep_ms, max_pause_ms },
        None if rollback => DatabaseUpgrade::Rollback { accept_data_loss, keep_ms, max_pause_ms },
        None => DatabaseUpgrade::Finish,
    };
    let change = Change::UpgradeDatabase { database: database.clone(), change };
    if arguments.finish {
        let deletion = Deletion::RetainedVersion(&database);
        arguments.countdown.before(screen, client, deletion, &change, &options).await?;
    }
    mutation::run(screen, client, change, &options).await
}
