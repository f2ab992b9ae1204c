//! What edges keep.

use rung_api::endpoints::ListCdnAssets;
use rung_api::{Change, Purge};
use rung_proto::{Code, Failure};

use crate::args::CdnCommand;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::cdn;

pub async fn run(screen: &Screen, client: &Client, command: CdnCommand) -> Result<Exit, Trouble> {
    let (order, most) = match command {
        CdnCommand::Top { assets } => ("top", assets),
        CdnCommand::Cold { assets } => ("cold", assets),
        CdnCommand::Purge { url, tag, app, options } => {
            let change = Change::Purge { purge: purge(url, tag, app)? };
            return mutation::run(screen, client, change, &options).await;
        }
    };
    let stored = client.fetch(ListCdnAssets::new(order, most)).await?;
    screen.show(
        &stored,
        |stored| stored.assets.iter().map(|asset| asset.url.clone()).collect(),
        |stored| {
            let nodes = screen.table(&cdn::nodes(&stored.nodes));
            format!("{nodes}\n{}", screen.table(&cdn::assets(&stored.assets, now_ms())))
        },
    );
    Ok(Exit::Done)
}

/// What is named by the one of the three that was given.
fn purge(url: Option<String>, tag: Option<String>, app: Option<String>) -> Result<Purge, Failure> {
    let purge = match (url, tag, app) {
        (Some(url), ..) => Purge::url(&url),
        (_, Some(tag), _) => Ok(Purge::Tag(tag)),
        (.., app) => Ok(Purge::App(app.unwrap_or_default())),
    };
    let checked = purge.and_then(|purge| purge.check().map(|()| purge));
    checked.map_err(|why| Failure::new(Code::Usage, "the purge target is invalid").because(why))
}
