//! Databases whose rows are spread: the care for shards that are led here, and what `ctl`
//! asks of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rung_control_plane::View;
use rung_control_plane::databases::shards_told;
use rung_control_plane::databases::staging::has_previous_replicas;
use rung_control_plane::rules::{MAX_COMPACTED_BYTES, reserved_bytes};
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_db::{Kept, Operator, Server, ShardKeeper};
use rung_host::soft_state::Urgency;
use rung_proto::api::{
    AdvisedStatement, HotKey, HotKeys, HotShardKey, HotShardKeys, KeyPlace, KeyRequest,
    ShardAdvice, ShardInfo, ShardProposal, Shards, StatementFate, TableSpread, TableSpreadRequest,
};
use rung_proto::soft::ShardStatus;
use rung_proto::{Code, Failure, GroupId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_sql::sharding::{Advice, Fate, Seen, ShardKey, SlotSet, Spread};
use rung_sql::{SqlError, SqlState};

use crate::{DbRole, top};

/// Between two looks at shards that have all they should.
const LOOK: Duration = Duration::from_millis(500);

/// A step that takes longer than this has met busy shards or machines. It is followed by a pause
/// as long as the excess, up to [`MAX_PAUSE`], in which the app's writes catch up.
const QUICK_STEP: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// So many ways to spread a database are told.
const PROPOSALS: usize = 3;

/// So many hot keys are told.
const HOTTEST: usize = 20;

/// A balanced shard whose database has not changed for this long gets one step per such period.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

type Keepers = BTreeMap<(String, u32), (ShardKeeper, Option<BalancedStep>)>;

/// The last step of a shard, if it left nothing to do.
struct BalancedStep {
    status: ShardStatus,
    at: Instant,
    /// The control index, and the epoch and sequence of each shard of the database.
    inputs: (u64, Vec<Option<(u64, u64)>>),
    unchanged_since: Instant,
}

/// The actor that rebalances the shards whose primary is on this node.
pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    ChildSpec::actor("shards", move |cx| {
        cx.notify(RebalanceMessage::Step);
        Rebalancer {
            role: Arc::clone(&role),
            server: Weak::new(),
            keepers: Keepers::new(),
            next_step: cx.timer(|| RebalanceMessage::Step),
        }
    })
}

enum RebalanceMessage {
    Step,
}

struct Rebalancer {
    role: Arc<DbRole>,
    /// The server that the keepers use. The actor `sql` replaces it when it restarts.
    server: Weak<Server>,
    keepers: Keepers,
    next_step: Timer,
}

impl Actor for Rebalancer {
    type Message = RebalanceMessage;

    /// A step consists of transactions, and the next keeper continues from what they committed.
    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        RebalanceMessage::Step: RebalanceMessage,
        _: &Context<RebalanceMessage>,
    ) -> TaskResult {
        let server = self.role.port.server().as_ref().map(Arc::downgrade).unwrap_or_default();
        if !server.ptr_eq(&self.server) {
            (self.server, self.keepers) = (server, Keepers::new());
        }
        let started = Instant::now();
        let (statuses, shrunk) = step(&self.role, &self.server, &mut self.keepers).await;
        let pause = started.elapsed().saturating_sub(QUICK_STEP).min(MAX_PAUSE);
        let is_busy =
            statuses.iter().any(|status| status.misplaced > 0 && status.problem.is_none());
        let old = &self.role.host.soft.mine().shards;
        if *old != statuses {
            let urgency = Urgency::of(old, &statuses, |it| ShardStatus { bytes: 0, ..it.clone() });
            self.role.host.soft.report(urgency, |mine| mine.shards = statuses);
        }
        // After the report, without which no node finds the rows of the last step.
        for (key, (keeper, _)) in self.keepers.iter_mut().filter(|(key, _)| shrunk.contains(key)) {
            if let Err(error) = keeper.compact().await {
                let (database, shard) = key;
                tracing::warn!(role = "db", database, shard, %error, "cannot compact a split shard");
            }
        }
        self.next_step.set(if is_busy { pause } else { LOOK });
        Ok(())
    }
}

/// Returns the status of each shard, and the shards that should now be compacted.
async fn step(
    role: &DbRole,
    server: &Weak<Server>,
    keepers: &mut Keepers,
) -> (Vec<ShardStatus>, Vec<(String, u32)>) {
    let Some(server) = server.upgrade() else { return Default::default() };
    let (state, view) = (role.host.control.state(), role.host.view());
    let mut led = Vec::new();
    let spread = state.stores(StoreKind::Database).filter(|database| database.shards.len() > 1);
    for database in spread {
        if database.is_inactive() || has_previous_replicas(database, &state, &view) {
            continue;
        }
        for (number, shard) in &database.shards {
            let is_here = view.primary(shard.group).is_some_and(|(node, _)| node == role.host.id);
            if is_here && shard.founded {
                led.push((database, *number));
            }
        }
    }
    keepers.retain(|(name, number), _| led.iter().any(|(it, n)| it.name == *name && n == number));
    for (database, number) in &led {
        let key = (database.name.clone(), *number);
        let shard = u16::try_from(*number).unwrap_or(u16::MAX);
        keepers
            .entry(key)
            .or_insert_with(|| (ShardKeeper::new(&server, &database.name, shard), None));
    }
    // A step must not keep a stopping server listening.
    drop(server);
    let steps = keepers.iter_mut().map(|((name, number), (keeper, last))| async {
        let shards = state.databases.get(name).into_iter().flat_map(|it| it.shards.values());
        let positions =
            shards.map(|shard| view.primary(shard.group).map(|(_, it)| (it.epoch, it.sequence)));
        let (at, inputs) = (Instant::now(), (state.index, Vec::from_iter(positions)));
        let unchanged = last.as_ref().filter(|it| it.inputs == inputs);
        let unchanged_since = unchanged.map_or(at, |it| it.unchanged_since);
        if let Some(step) = unchanged
            && at - unchanged_since > IDLE_PERIOD
            && at - step.at < IDLE_PERIOD
        {
            return (step.status.clone(), None);
        }
        let wanted = state.databases.get(name).map(wanted).unwrap_or_default();
        let kept = keeper.step(&wanted).await;
        let group =
            state.databases.get(name).and_then(|it| it.shards.get(number)).map(|it| it.group);
        let bytes = match group {
            Some(group) => {
                role.storage.data_bytes(group).await.unwrap_or_else(|| reported_bytes(group, &view))
            }
            None => 0,
        };
        let mut status =
            ShardStatus { slots: keeper.slots().to_string(), ..status(name, *number, bytes, kept) };
        let is_balanced = status.misplaced == 0 && status.problem.is_none();
        if is_balanced
            && keeper.has_shrunk()
            && group.is_some_and(|group| may_compact(group, bytes, &view))
        {
            // The operation that moves the slots waits for the compaction too.
            (status.misplaced, *last) = (1, None);
            return (status, Some((name.clone(), *number)));
        }
        *last = is_balanced.then(|| BalancedStep {
            status: status.clone(),
            at,
            inputs,
            unchanged_since,
        });
        (status, None)
    });
    let (statuses, shrunk): (_, Vec<_>) = join_all(steps).await.into_iter().unzip();
    (statuses, shrunk.into_iter().flatten().collect())
}

/// A compaction writes the data to a temporary file, the log, its spool and SQLite's WAL.
fn may_compact(group: GroupId, bytes: u64, view: &View) -> bool {
    let mut hosts = view.replicas(group).map(|(node, _)| view.soft[&node].host);
    bytes <= MAX_COMPACTED_BYTES
        && hosts.all(|host| host.disk_available >= 4 * bytes + reserved_bytes(host.disk_total))
}

/// The slots that each shard should have.
fn wanted(database: &DatabaseRecord) -> BTreeMap<u16, SlotSet> {
    let mut wanted: BTreeMap<u16, SlotSet> = BTreeMap::new();
    for (number, shard) in &database.shards {
        let slots = wanted.entry(u16::try_from(*number).unwrap_or(u16::MAX)).or_default();
        shard.slots.iter().for_each(|(first, last)| slots.insert(*first, *last));
    }
    wanted
}

fn status(name: &str, shard: u32, bytes: u64, kept: Result<Kept, SqlError>) -> ShardStatus {
    let of = ShardStatus { database: name.to_owned(), shard, bytes, ..ShardStatus::default() };
    match kept {
        Ok(kept) => {
            ShardStatus { misplaced: u32::try_from(kept.misplaced).unwrap_or(u32::MAX), ..of }
        }
        Err(error) => {
            let refusals = [SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, SqlState::NOT_SUPPORTED];
            tracing::warn!(role = "db", database = name, shard, %error, "a shard is blocked");
            ShardStatus {
                problem: Some(error.to_string()),
                is_refused: refusals.contains(&error.state),
                ..of
            }
        }
    }
}

/// The rounded size that the primary has last reported.
fn reported_bytes(group: GroupId, view: &View) -> u64 {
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

fn operator(role: &DbRole, database: &str) -> Result<Operator, Failure> {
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
    Operator::new(&server, database).map_err(failure)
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
