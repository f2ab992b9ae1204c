//! The requests of `ctl shard` for embedded databases.

use std::collections::{BTreeMap, HashMap};

use rung_api::{
    AdvisedStatement, HotKey, HotKeys, HotShardKey, HotShardKeys, KeyPlace, KeyRequest,
    ShardAdvice, ShardInfo, ShardProposal, Shards, StatementFate, TableSpread, TableSpreadRequest,
};
use rung_control_plane::View;
use rung_control_plane::queries::databases::shards_told;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_db::Operator;
use rung_proto::{Code, Failure, GroupId};
use rung_sql::sharding::{Advice, Fate, Seen, ShardKey, SlotSet, Spread};
use rung_sql::{SqlError, SqlState};

use crate::{DbRole, top};

/// So many ways to spread a database are told.
const PROPOSALS: usize = 3;

/// So many hot keys are told.
const HOTTEST: usize = 20;

/// The rounded size that the primary has last reported.
pub fn reported_bytes(group: GroupId, view: &View) -> u64 {
    let primary = view.primary(group).and_then(|(node, _)| view.soft.get(&node));
    let mut reports = primary.into_iter().flat_map(|soft| &soft.replica_use);
    reports.find(|it| it.group == group).map_or(0, |it| it.bytes)
}

fn failure(error: SqlError) -> Failure {
    let code = match error.state {
        SqlState::UNDEFINED_TABLE | SqlState::UNDEFINED_DATABASE => Code::NotFound,
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE | SqlState::NOT_SUPPORTED => Code::Precondition,
        SqlState::INVALID_TEXT | SqlState::INVALID_PARAMETER_VALUE => Code::Usage,
        _ => Code::Unreachable,
    };
    let failure = Failure::new(code, error.message.clone());
    match &error.hint {
        Some(hint) => failure.next(hint),
        None => failure,
    }
}

pub fn operator(role: &DbRole, database: &str) -> Result<Operator, Failure> {
    let state = role.host.control.state();
    match state.database(database).map(|it| it.kind) {
        Some(StoreKind::Database) => {}
        Some(_) => {
            let what = format!("{database} is not a database of the embedded engine");
            return Err(Failure::new(Code::Precondition, what));
        }
        None => {
            return Err(Failure::new(Code::NotFound, format!("there is no database {database}")));
        }
    }
    let server = role.port.server().ok_or_else(|| {
        Failure::new(Code::Unreachable, "the SQL server is not running on this node")
    })?;
    Operator::new(server.embedded.clone(), database).map_err(failure)
}

fn told((table, spread): (String, Option<Spread>)) -> TableSpreadRequest {
    let spread = match spread {
        Some(Spread::Key(key)) => TableSpread::Key(key.to_string()),
        Some(Spread::Reference) => TableSpread::Reference,
        None => TableSpread::First,
    };
    TableSpreadRequest { table, spread }
}

/// Keys that suit what all nodes were asked lately. Statements about tables that other
/// databases have as well count here too.
pub async fn advise(role: &DbRole, name: &str) -> Result<ShardAdvice, Failure> {
    let mut operator = operator(role, name)?;
    let mut seen: HashMap<String, u64> = HashMap::new();
    for statement in top::gather(role, top::MANY).await.statements {
        *seen.entry(statement.text).or_default() += statement.calls;
    }
    let seen = seen.into_iter().map(|(text, calls)| Seen { text, calls }).collect();
    let advice = operator.advise(seen).await.map_err(failure)?;
    let proposals = advice.into_iter().take(PROPOSALS).map(proposal).collect();
    Ok(ShardAdvice { database: name.to_owned(), proposals })
}

/// The keys whose statements took most time lately, on all nodes together.
pub async fn hot(role: &DbRole, name: &str) -> Result<HotShardKeys, Failure> {
    let mut operator = operator(role, name)?;
    let told = top::everywhere(role).await.hot;
    let nodes: Vec<HotKeys> = told.into_iter().filter(|it| it.database == name).collect();
    let spent: f64 = nodes.iter().map(|node| node.spent_ms).sum();
    let mut all: BTreeMap<String, (f64, String)> = BTreeMap::new();
    for HotKey { table, key, spent_ms } in nodes.into_iter().flat_map(|node| node.keys) {
        all.entry(key).or_insert((0.0, table)).0 += spent_ms;
    }
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by(|(_, (a, _)), (_, (b, _))| b.total_cmp(a));
    let mut keys = Vec::new();
    for (key, (spent_ms, table)) in all.into_iter().take(HOTTEST) {
        // Its table may be gone.
        if let Ok((slot, shard)) = operator.locate(&table, &key).await {
            let (share, shard) = (spent_ms / spent, shard.into());
            keys.push(HotShardKey { table, key, share, shard, slot });
        }
    }
    Ok(HotShardKeys { database: name.to_owned(), keys })
}

fn proposal(advice: Advice) -> ShardProposal {
    let statement = |(fate, seen): (Fate, Seen)| AdvisedStatement {
        text: seen.text,
        calls: seen.calls,
        fate: match fate {
            Fate::OneShard => StatementFate::OneShard,
            Fate::First => StatementFate::FirstShard,
            Fate::AllShards => StatementFate::AllShards,
            Fate::Refused => StatementFate::Refused,
        },
    };
    ShardProposal {
        tables: advice.tables.into_iter().map(told).collect(),
        statements: advice.fates.into_iter().map(statement).collect(),
        obstacle: advice.obstacle,
    }
}

/// The shards of a database and how its tables are spread.
pub async fn list(role: &DbRole, name: &str) -> Result<Shards, Failure> {
    let tables = operator(role, name)?.tables().await.map_err(failure)?;
    let tables = tables.into_iter().map(told);
    let (state, view) = (role.host.control.state(), role.host.view());
    let record = state.database(name);
    // An unsharded database has no keeper that reports its exact size.
    let local = match record.map(DatabaseRecord::groups).as_deref() {
        Some([group]) => role.storage.data_bytes(*group).await,
        _ => None,
    };
    let owners = record.map(DatabaseRecord::slot_owners).unwrap_or_default();
    let shards = record.into_iter().flat_map(|record| &record.shards).map(|(number, shard)| {
        let told = shards_told(name, &view).find(|told| told.shard == *number);
        let slots = match told.and_then(|told| told.slots.parse::<SlotSet>().ok()) {
            Some(slots) => slots.len(),
            None => owners.iter().filter(|owner| *owner == number).count(),
        };
        ShardInfo {
            shard: *number,
            slots: u32::try_from(slots).unwrap_or_default(),
            primary: view.primary(shard.group).map(|(node, _)| state.node_name(node)),
            bytes: told
                .map(|told| told.bytes)
                .or(local)
                .unwrap_or_else(|| reported_bytes(shard.group, &view)),
            misplaced: told.map_or(0, |told| told.misplaced),
            problem: told.and_then(|told| told.problem.clone()),
        }
    });
    Ok(Shards { database: name.to_owned(), shards: shards.collect(), tables: tables.collect() })
}

/// Says how a table is spread.
pub async fn spread(
    role: &DbRole,
    name: &str,
    request: TableSpreadRequest,
) -> Result<Shards, Failure> {
    let spread = match request.spread {
        TableSpread::Key(columns) => Some(Spread::Key(ShardKey::from_list(&columns))),
        TableSpread::Reference => Some(Spread::Reference),
        TableSpread::First => None,
        TableSpread::Schema => {
            return Err(Failure::new(Code::Usage, "only PostgreSQL distributes schemas"));
        }
    };
    let is_spread = role.host.control.state().database(name).is_some_and(|it| it.shards.len() > 1);
    if is_spread {
        let what = format!("{name} already has several shards");
        return Err(Failure::new(Code::Precondition, what).next(
            "merge the shards, or declare the sharding in the comment of a new, empty table",
        ));
    }
    operator(role, name)?.spread(&request.table, spread).await.map_err(failure)?;
    list(role, name).await
}

/// Where the rows of a key are.
pub async fn locate(role: &DbRole, name: &str, request: KeyRequest) -> Result<KeyPlace, Failure> {
    let place = operator(role, name)?.locate(&request.table, &request.key).await;
    let (slot, shard) = place.map_err(failure)?;
    Ok(KeyPlace { slot, shard: u32::from(shard) })
}
