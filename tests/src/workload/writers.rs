//! Writers of numbered rows: half of them by single statements, half by
//! transactions of two.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Mix, Shared, on_door, transfers};
use crate::check::rows::{Numbered, Row};
use crate::check::{Outcome, Timed};
use crate::sql::{Door, SqlClient};

/// Nothing that a writer gives is unique, so that what is done twice shows.
pub fn tables(mix: &Mix) -> String {
    if mix.has_transfers() {
        return transfers::TABLES.to_owned();
    }
    // A table that is spread needs a key.
    let key = if mix.is_spread { "id bigserial PRIMARY KEY, " } else { "" };
    format!(
        "CREATE TABLE numbered \
         ({key}writer int NOT NULL, number bigint NOT NULL, part int NOT NULL)"
    )
}

pub async fn run(shared: Arc<Shared>, door: Door, index: u32) {
    let writer = shared.client();
    let mut client = SqlClient::new(door);
    let (mut number, mut rng) = (0, Shared::rng(writer));
    while shared.goes_on() {
        number += 1;
        let parts = if index % 2 == 1 || shared.mix.has_transfers() { 2 } else { 1 };
        let what = Numbered { writer, number, parts };
        let invoked = shared.now();
        let result = if shared.mix.has_transfers() {
            transfers::transfer(&mut client, what, &mut rng).await
        } else if parts == 1 {
            client.run(async |client| client.simple_query(&insert(what, 0)).await).await.map(drop)
        } else {
            let both = async |client: &tokio_postgres::Client| {
                client.batch_execute(&insert(what, 0)).await?;
                client.batch_execute(&insert(what, 1)).await
            };
            client.transaction("BEGIN", both).await
        };
        let outcome = result.err().unwrap_or(Outcome::Acknowledged);
        let completed = shared.now();
        let row = Timed { client: writer, invoked, completed, outcome: outcome.clone(), what };
        shared.record(|records| records.rows.push(row));
        if outcome == Outcome::Acknowledged {
            shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        shared.pause(&outcome).await;
    }
}

fn insert(what: Numbered, part: u32) -> String {
    let Numbered { writer, number, .. } = what;
    format!("INSERT INTO numbered (writer, number, part) VALUES ({writer}, {number}, {part})")
}

/// All committed rows. With the default consistency, a node may not show the last writes that
/// went through other nodes yet.
///
/// # Errors
/// When the read fails.
pub fn read_latest_rows(door: &Door) -> Result<Vec<Row>, Outcome> {
    read_rows(&door.with_settings("SET rung.read = 'linearizable'"))
}

/// All rows that a door shows.
///
/// # Errors
/// What the client was told.
///
/// # Panics
/// When a value is no number.
pub fn read_rows(door: &Door) -> Result<Vec<Row>, Outcome> {
    let rows = on_door(door, async |client| {
        client.rows("SELECT writer, number, part FROM numbered").await
    })?;
    let row = |texts: Vec<String>| {
        let number = |column: usize| texts[column].parse::<u64>().expect("a number");
        let small = |column: usize| u32::try_from(number(column)).expect("a small number");
        Row { writer: small(0), number: number(1), part: small(2) }
    };
    Ok(rows.into_iter().map(row).collect())
}
