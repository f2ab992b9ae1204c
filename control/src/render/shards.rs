//! Shards of a database.

use rung_api::{
    HotShardKeys, KeyPlace, ShardAdvice, ShardInfo, ShardProposal, ShardRehearsal, StatementFate,
    TableSpread, TableSpreadRequest,
};

use super::table::{Cell, Table, Tone};
use super::text::{bytes, clean, counted, percent};
use crate::output::Screen;

/// Statements that do not suit a proposal; more are not shown.
const OTHERS: usize = 10;

/// A row for each shard.
pub fn shards(all: &[ShardInfo]) -> Table {
    let mut table = Table::new(&["SHARD", "PRIMARY", "KEYS", "SIZE", "TO MOVE", "PROBLEM"]);
    for shard in all {
        let primary = match &shard.primary {
            Some(primary) => primary.as_str().into(),
            None => Cell::toned("-", Tone::Soft),
        };
        table.row(vec![
            shard.shard.to_string().into(),
            primary,
            percent(f64::from(shard.slots) / 16384.0).into(),
            bytes(shard.bytes).into(),
            percent(f64::from(shard.misplaced) / 16384.0).into(),
            shard.problem.clone().unwrap_or_default().into(),
        ]);
    }
    table
}

/// A row for each table.
pub fn tables(all: &[TableSpreadRequest]) -> Table {
    let mut table = Table::new(&["TABLE", "SPREAD BY"]);
    for one in all {
        let spread: Cell = match &one.spread {
            TableSpread::Key(column) => column.as_str().into(),
            TableSpread::Reference => "on every shard".into(),
            TableSpread::Schema => "with its schema".into(),
            TableSpread::First => Cell::toned("on shard 0", Tone::Soft),
        };
        table.row(vec![one.table.as_str().into(), spread]);
    }
    table
}

/// The best proposal, what does not suit it, and how to take it.
pub fn advice(screen: &Screen, advice: &ShardAdvice) -> String {
    let Some(best) = advice.proposals.first() else {
        return "no shard key suits the statements run since the nodes started\n".to_owned();
    };
    let all: u64 = best.statements.iter().map(|statement| statement.calls).sum();
    let share = |fate| percent(best.calls(fate) as f64 / all.max(1) as f64);
    let mut text = format!(
        "Of {}, {} would run on one shard and {} on shard 0,\n{} would read all shards, and {} \
         would be refused.\n\n{}",
        counted(all, "statement"),
        share(StatementFate::OneShard),
        share(StatementFate::FirstShard),
        share(StatementFate::AllShards),
        share(StatementFate::Refused),
        screen.table(&tables(&best.tables)),
    );
    let others = others(best);
    if !others.is_empty() {
        text += &format!("\n{}", screen.table(&others));
    }
    match &best.obstacle {
        Some(obstacle) => text += &format!("\nfirst: {obstacle}\n"),
        None => text += &format!("\n{}", commands(&advice.database, best)),
    }
    text
}

/// A row for each key.
pub fn hot(screen: &Screen, hot: &HotShardKeys) -> String {
    if hot.keys.is_empty() {
        return "no recent statement has specified a shard key\n".to_owned();
    }
    let mut table = Table::new(&["KEY", "TIME", "SHARD", "TABLE"]);
    for one in &hot.keys {
        let shard = one.shard.to_string();
        table.row(vec![
            one.key.as_str().into(),
            percent(one.share).into(),
            shard.into(),
            one.table.as_str().into(),
        ]);
    }
    screen.table(&table)
}

/// The most frequent statements that would not stay on one shard.
fn others(proposal: &ShardProposal) -> Table {
    let mut table = Table::new(&["CALLS", "WOULD", "STATEMENT"]);
    let would = |fate| match fate {
        StatementFate::OneShard | StatementFate::FirstShard => None,
        StatementFate::AllShards => Some("read all"),
        StatementFate::Refused => Some("be refused"),
    };
    let others = proposal.statements.iter().filter_map(|it| Some((it, would(it.fate)?)));
    for (statement, would) in others.take(OTHERS) {
        let calls = statement.calls.to_string();
        table.row(vec![calls.into(), would.into(), statement.text.as_str().into()]);
    }
    table
}

fn commands(database: &str, proposal: &ShardProposal) -> String {
    let command = |table: &TableSpreadRequest| match &table.spread {
        TableSpread::Key(column) => {
            Some(format!("ctl shard key {database} {} {column}\n", table.table))
        }
        TableSpread::Reference => Some(format!("ctl shard reference {database} {}\n", table.table)),
        TableSpread::First | TableSpread::Schema => None,
    };
    let commands = proposal.tables.iter().filter_map(command);
    commands.chain([format!("ctl shard split {database}\n")]).collect()
}

/// Where a key is.
pub fn place(place: &KeyPlace) -> String {
    format!("shard {}, slot {}\n", place.shard, place.slot)
}

pub fn rehearsal(rehearsal: &ShardRehearsal, is_undo: bool) -> String {
    let ShardRehearsal { migration, lost, weakened, managed, refused, accepted, unknown } =
        rehearsal;
    let section = |title: &str, lines: &[String], end: &str| {
        let lines: Vec<_> = lines.iter().map(|line| format!("  {}{end}\n", clean(line))).collect();
        if lines.is_empty() { String::new() } else { format!("{title}:\n{}\n", lines.concat()) }
    };
    if is_undo {
        return section("these constraints still include the shard key afterwards", weakened, "");
    }
    let errors = refused.iter().flat_map(|it| {
        let text = it.text.split_whitespace().collect::<Vec<_>>().join(" ");
        [text, format!("  {} (calls: {})", it.error, it.calls)]
    });
    let refused = refused.len();
    [
        section("run this migration first", migration, ";"),
        section("lost", lost, ""),
        section("weakened or changed", weakened, ""),
        section("undistributed tables that Citus would manage", managed, ""),
        section("statements that would fail", &errors.collect::<Vec<_>>(), ""),
        format!("recorded statements: {accepted} accepted, {refused} refused, {unknown} unknown\n"),
    ]
    .concat()
}
