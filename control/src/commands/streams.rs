//! `ctl events`.

use rung_api::Event;

use crate::client::Client;
use crate::output::{Exit, Format, Screen, Trouble};
use crate::render::overview;

pub async fn events(
    screen: &Screen,
    client: &Client,
    watch: bool,
    since: u64,
) -> Result<Exit, Trouble> {
    let mut lines =
        client.lines::<Event>(&format!("/api/v1/events?since={since}&follow={watch}")).await?;
    while let Some(event) = lines.next().await? {
        match screen.format {
            Format::Json => screen.json_line(&event),
            Format::Name => screen.line(&event.index.to_string()),
            Format::Table | Format::Wide => {
                screen.line(&overview::event(&event, screen.is_wide(), screen.color));
            }
        }
    }
    Ok(Exit::Done)
}
