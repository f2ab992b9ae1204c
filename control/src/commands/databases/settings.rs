//! `ctl db set` and `ctl db settings`.

use rung_api::Change;
use rung_api::endpoints::ListDatabaseSettings;

use crate::args::ChangeOptions;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::databases;

pub async fn change(
    screen: &Screen,
    client: &Client,
    database: String,
    set: Vec<(String, String)>,
    reset: Vec<String>,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let set = set.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    mutation::run(screen, client, Change::ConfigureDatabase { database, set, reset }, options).await
}

pub async fn list(
    screen: &Screen,
    client: &Client,
    database: &str,
    all: bool,
) -> Result<(), Trouble> {
    let mut settings = client.fetch(ListDatabaseSettings::new(database)).await?;
    settings.retain(|setting| all || setting.value.is_some());
    screen.show(
        &settings,
        |settings| settings.iter().map(|setting| setting.name.clone()).collect(),
        |settings| screen.table(&databases::settings(settings)),
    );
    if settings.is_empty() {
        screen.note("all settings have their defaults; --all lists them");
    }
    Ok(())
}
