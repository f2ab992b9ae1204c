//! Compares the objects around tables before and after a conversion.
//!
//! To manage an undistributed table, Citus rebuilds it and its views. That restarts identity
//! sequences, empties materialized views, and drops some indexes, grants and comments.

use std::collections::BTreeMap;

use rung_proto::{Code, Failure};
use serde::Deserialize;

use super::{Session, literal, with_tables};

const MAX_DIFFERENCES: usize = 20;
/// The OID and the names of each identity sequence, and a query that finds its successor.
const IDENTITIES: &str = "
    SELECT objid, objid::regclass, quote_ident(relname),
        format('SELECT pg_get_serial_sequence(%L, %L)::regclass', attrelid::regclass, attname)
    FROM pg_attribute JOIN pg_depend ON (refobjid, refobjsubid) = (attrelid, attnum)
    JOIN pg_class c ON (classid, objid, refclassid) = (c.tableoid, c.oid, c.tableoid)
    WHERE attrelid = ANY ($1) AND deptype = 'i' AND relkind = 'S'";

#[derive(Deserialize)]
struct Item {
    what: String,
    definition: String,
    /// The statements that restore it.
    repair: Vec<String>,
    /// The OID of the relation that it belongs to, which the remaining fields describe.
    id: u32,
    relation: String,
    kind: char,
    is_populated: bool,
}

impl Item {
    /// PostgreSQL moves the casts of an array to its elements when it parses its own output.
    fn normalized(&self) -> String {
        self.definition.replace("::text", "").replace(['(', ')', '[', ']'], "")
    }
}

pub(super) struct Inventory {
    query: String,
    items: BTreeMap<String, Item>,
    /// The rows of [`IDENTITIES`], each followed by the state of its sequence.
    identities: Vec<Vec<String>>,
}

impl Inventory {
    /// The tables must be locked.
    pub async fn read(session: &Session, tables: &[String]) -> Result<Self, Failure> {
        let mut identities = session.rows(&with_tables(IDENTITIES, tables)).await?;
        for row in &mut identities {
            let state = format!("SELECT last_value, is_called FROM {}", row[1]);
            row.extend(session.rows(&state).await?.concat());
        }
        let query = with_tables(include_str!("inventory.sql"), tables);
        Ok(Self { items: items(session, &query).await?, query, identities })
    }

    /// Restores what the conversion has lost, and fails if a difference remains.
    pub async fn restore(&self, session: &Session) -> Result<(), Failure> {
        self.restore_identities(session).await?;
        let current = items(session, &self.query).await?;
        let repairs: Vec<_> = self.changed(&current).iter().map(|it| it.repair.clone()).collect();
        // A comment needs its index.
        for repair in repairs.iter().rev() {
            session.execute_each(repair).await?;
        }
        // In the order of their creation, because one view can read another.
        let mut refreshes = BTreeMap::new();
        for (what, old) in &self.items {
            if let Some(new) = current.get(what).filter(|it| it.kind == 'm' && it.id != old.id) {
                let data = if old.is_populated { "DATA" } else { "NO DATA" };
                let refresh = format!("REFRESH MATERIALIZED VIEW {} WITH {data}", new.relation);
                refreshes.insert((!old.is_populated, new.id), refresh);
            }
        }
        session.execute_each(&Vec::from_iter(refreshes.into_values())).await?;
        let changed = self.changed(&items(session, &self.query).await?);
        let changed: Vec<_> = changed.iter().take(MAX_DIFFERENCES).map(|it| &*it.what).collect();
        if changed.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Code::Precondition, "the change was rolled back")
            .because(format!("Citus would drop or alter {}", changed.join(", ")))
            .next("drop these objects, run the command again, and then recreate them"))
    }

    async fn restore_identities(&self, session: &Session) -> Result<(), Failure> {
        for row in &self.identities {
            let [oid, name, unqualified, find, value, is_called] = &row[..] else { continue };
            // `nextval` ignores table locks, so a sequence that still exists may have advanced.
            let rebuilt = format!("SELECT nullif(({find}), {oid}::regclass)::regclass");
            let Some(new) = session.first(&rebuilt).await?.filter(|it| !it.is_empty()) else {
                continue;
            };
            session
                .execute(&format!("SELECT setval({}, {value}, '{is_called}')", literal(&new)))
                .await?;
            if new != *name {
                session.execute(&format!("ALTER SEQUENCE {new} RENAME TO {unqualified}")).await?;
            }
        }
        Ok(())
    }

    fn changed(&self, current: &BTreeMap<String, Item>) -> Vec<&Item> {
        let differs =
            |old: &&Item| current.get(&old.what).map(Item::normalized) != Some(old.normalized());
        self.items.values().filter(differs).collect()
    }
}

async fn items(session: &Session, query: &str) -> Result<BTreeMap<String, Item>, Failure> {
    let items: Vec<Item> = session.records(query).await?;
    Ok(items.into_iter().map(|item| (item.what.clone(), item)).collect())
}
