//! Read-modify-write clients with default settings, in transactions and with autocommit.

use std::sync::Arc;

use tokio_postgres::Client;

use super::{Mix, Shared};
use crate::check::updates::Update;
use crate::check::{Outcome, Timed};
use crate::sql::{Door, SqlClient};

pub fn tables(mix: &Mix) -> String {
    let table = "CREATE TABLE updated (id int PRIMARY KEY, value bigint NOT NULL);\
                 INSERT INTO updated VALUES (1, 0)";
    if mix.updaters == 0 { String::new() } else { table.to_owned() }
}

pub async fn run(shared: Arc<Shared>, door: Door, is_autocommit: bool) {
    let (client, mut session) = (shared.client(), SqlClient::new(door));
    while shared.goes_on() {
        let (written, mut seen) = (shared.value(), None);
        let update = async |sql: &Client| -> Result<(), tokio_postgres::Error> {
            let invoked = shared.now();
            let row = sql.query_one("SELECT value FROM updated WHERE id = 1", &[]).await?;
            seen = Some((invoked, Update { read: row.get(0), written }));
            sql.batch_execute(&format!("UPDATE updated SET value = {written} WHERE id = 1")).await
        };
        let result = match is_autocommit {
            true => session.run(update).await,
            false => session.transaction("BEGIN", update).await,
        };
        let (completed, outcome) = (shared.now(), result.err().unwrap_or(Outcome::Acknowledged));
        if let Some((invoked, what)) = seen {
            let timed = Timed { client, invoked, completed, outcome: outcome.clone(), what };
            shared.record(|records| records.updates.push(timed));
        }
        shared.pause(&outcome).await;
    }
}
