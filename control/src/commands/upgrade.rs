//! `ctl upgrade`.

mod release_file;

use rung_api::{Change, ChangeAnswer, ChangeRequest, UpgradeRequest};
use tokio::task::spawn_blocking;

use super::deploy::upload;
use crate::args::UpgradeArguments;
use crate::client::Client;
use crate::deadline::Deadline;
use crate::output::{Exit, Screen, Trouble};
use crate::{meter, mutation};
use release_file::Executable;

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: UpgradeArguments,
) -> Result<Exit, Trouble> {
    let UpgradeArguments { to, sha256, nodes, allow_downtime, health_timeout, options } = arguments;
    let reading = spawn_blocking(move || Executable::read(&to, &sha256));
    let executable = meter::show(screen, reading, || "verifying the checksum".to_owned()).await;
    let executable =
        executable.map_err(|error| Trouble::internal("cannot read the file", error))??;
    let health_timeout_ms = u64::try_from(health_timeout.as_millis()).unwrap_or(u64::MAX);
    let binary = executable.describe();
    let mut upgrade = UpgradeRequest { binary, nodes, allow_downtime, health_timeout_ms };

    // The plan does not need the layer, so a refusal costs no upload.
    let change = mutation::request(Change::Upgrade { upgrade: upgrade.clone() });
    let request = ChangeRequest { dry_run: true, if_index: options.if_index, ..change };
    let deadline = Deadline::start(options.patience);
    let plan = mutation::send(screen, client, &request, deadline).await?;
    if options.dry_run || matches!(plan, ChangeAnswer::Nothing { .. }) {
        return mutation::conclude(screen, client, plan, deadline).await;
    }

    let packing = spawn_blocking(move || executable.pack());
    let packed = meter::show(screen, packing, || "compressing the binary".to_owned()).await;
    let (layer, size) =
        packed.map_err(|error| Trouble::internal("cannot compress the binary", error))??;
    upgrade.binary.layer = upload(screen, client, layer, size).await?;
    mutation::run(screen, client, Change::Upgrade { upgrade }, &options).await
}
