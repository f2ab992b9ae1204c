//! `ctl volume` and `ctl top --stores`.

use rung_api::endpoints::ListStores;
use rung_api::{Change, StoreInfo};
use rung_proto::{Code, Failure};

use crate::args::{AppFilter, VolumeCommand};
use crate::client::Client;
use crate::deletion::Deletion;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;
use crate::render::text::{bytes, clean, words};

pub async fn list(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let all = client.fetch(ListStores).await?;
    screen.show(
        &all,
        |all| all.iter().map(|it| it.name.clone()).collect(),
        |all| screen.table(&table(all)),
    );
    Ok(Exit::Done)
}

pub async fn volume(
    screen: &Screen,
    client: &Client,
    command: VolumeCommand,
) -> Result<Exit, Trouble> {
    let (app, filter) = match command {
        VolumeCommand::Ls(filter) => (None, filter),
        VolumeCommand::Show { app } => (Some(app.clone()), AppFilter { app: Some(app) }),
        VolumeCommand::Rm { app, accept_data_loss, countdown, options } => {
            let change = Change::RemoveVolume { app: app.clone(), accept_data_loss };
            countdown.before(screen, client, Deletion::Volume(&app), &change, &options).await?;
            return mutation::run(screen, client, change, &options).await;
        }
    };
    let mut all = client.fetch(ListStores).await?;
    all.retain(|it| it.name.starts_with("volume/") && filter.includes(&it.app));
    let table = screen.table(&table(&all));
    match (app, all.first()) {
        (None, _) => {
            screen.show(&all, |all| all.iter().map(|it| it.app.clone()).collect(), |_| table)
        }
        (Some(app), Some(volume)) => screen.show(
            volume,
            |_| vec![app],
            |it| format!("{table}directories: {}\n", clean(&words(&it.dirs))),
        ),
        (Some(app), None) => {
            let failure = Failure::new(Code::NotFound, format!("{app} has no volume"));
            return Err(failure.next("`ctl volume ls` lists the volumes").into());
        }
    }
    Ok(Exit::Done)
}

fn table(stores: &[StoreInfo]) -> Table {
    let mut table = Table::new(&["APP", "STORE", "STATE", "SIZE", "NODES"]);
    for store in stores {
        table.row(vec![
            store.app.as_str().into(),
            store.name.as_str().into(),
            store.state.name().into(),
            store.bytes.map_or_else(|| "-".to_owned(), bytes).into(),
            words(&store.nodes).into(),
        ]);
    }
    table
}
