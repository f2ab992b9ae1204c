//! `ctl events`.

use rung_api::endpoints::{Endpoint, ListEvents};

use crate::args::{EventsArguments, LogTime, Since};
use crate::client::Client;
use crate::output::{Exit, Format, Screen, Trouble, now_ms};
use crate::render::overview;

pub async fn events(
    screen: &Screen,
    client: &Client,
    EventsArguments { watch, since, filter }: EventsArguments,
) -> Result<Exit, Trouble> {
    let (since, since_ms) = match since.unwrap_or(Since::Index(0)) {
        Since::Index(index) => (index, 0),
        Since::Time(LogTime::At(ms)) => (0, ms.into()),
        Since::Time(LogTime::Ago(time)) => {
            (0, u128::from(now_ms()).saturating_sub(time.as_millis()))
        }
    };
    let mut lines =
        client.lines(ListEvents.with_query(format!("since={since}&follow={watch}"))).await?;
    while let Some(event) = lines.next().await? {
        let about = event.app.as_ref().unwrap_or(&event.message);
        if u128::from(event.at_ms) < since_ms || !filter.is_named_in(about) {
            continue;
        }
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
