//! Where an operation is done, and what is tried when it cannot be done there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_db_wire::Cancellation;
use rung_db_wire::statistics::{Served, count};
use rung_proto::NodeId;
use rung_shard::{Cancel, Directory, ShardError, ShardPlace};
use rung_sql::advisory::LockLife;
use rung_sql::{SqlError, SqlState};
use tokio::sync::watch;

use super::failure::{locks_lost, transaction_lost};
use super::fallback::Outage;
use super::{Answer, Bounds, Failure, Level, LocalSession, Open, Operation};
use crate::link::Link;
use crate::shared::Shared;
use crate::users::Mark;

/// Between two looks for a primary, when nothing announces one.
const LOOK: Duration = Duration::from_millis(100);

/// Between two looks whether the locks of an idle session are still there.
const LOOK_FOR_LOCKS: Duration = Duration::from_millis(500);

/// Where a transaction is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Here,
    At(NodeId),
}

/// The hands of a session.
pub struct Backend {
    shared: Arc<Shared>,
    database: String,
    mark: Arc<Mark>,
    directory: watch::Receiver<Arc<Directory>>,
    cancellation: Cancellation,
    local: Option<LocalSession>,
    links: Vec<Link>,
    /// Where the transaction is open, if one is.
    transaction: Option<Place>,
    /// Set when an operation fails and ends the open transaction. The caller resets it.
    pub was_aborted: bool,
    /// Set when a read returns rows that may be stale. The caller resets it.
    pub fell_back: bool,
    /// Where the session has advisory locks, and how long they live.
    locks: Option<(Place, LockLife)>,
    /// Who answered last that it is the primary.
    primary: Option<NodeId>,
    /// Where the last operation was done.
    last: Place,
}

impl Backend {
    pub fn new(
        shared: Arc<Shared>,
        database: &str,
        mark: Arc<Mark>,
        cancellation: Cancellation,
    ) -> Self {
        Self {
            directory: shared.directory.clone(),
            shared,
            database: database.to_owned(),
            mark,
            cancellation,
            local: None,
            links: Vec::new(),
            transaction: None,
            was_aborted: false,
            fell_back: false,
            locks: None,
            primary: None,
            last: Place::Here,
        }
    }

    /// Another backend for the same user and shard.
    pub(super) fn sibling(&self) -> Self {
        Self::new(self.shared.clone(), &self.database, self.mark.clone(), Cancellation::default())
    }

    pub(super) fn outage(&self) -> Arc<Outage> {
        Arc::clone(&self.mark.outage)
    }

    /// The node that did the last operation, if that was not this one.
    pub fn other_node(&self) -> Option<NodeId> {
        match self.last {
            Place::Here => None,
            Place::At(node) => Some(node),
        }
    }

    /// Whether a transaction is open at the database.
    pub fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// How long the advisory locks live that the session has.
    pub fn lock_life(&self) -> Option<LockLife> {
        self.locks.map(|(_, life)| life)
    }

    /// Returns when the session has lost locks that it believes to have: nobody else would
    /// tell a client that waits with them.
    pub async fn locks_lost(&mut self) -> SqlError {
        loop {
            if let Err(Failure::Sql(error)) = self.check_locks()
                && error.state == SqlState::ADMIN_SHUTDOWN
            {
                return *error;
            }
            match self.lock_life() {
                Some(LockLife::Session) => tokio::time::sleep(LOOK_FOR_LOCKS).await,
                _ => std::future::pending().await,
            }
        }
    }

    /// Fails once if the session's advisory locks are gone with their primary.
    fn check_locks(&mut self) -> Result<(), Failure> {
        let Some((place, life)) = self.locks else { return Ok(()) };
        let has_them = match place {
            Place::Here => self.local.as_ref().is_some_and(LocalSession::has_locks),
            Place::At(node) => self.link(node).is_open(),
        };
        if has_them {
            return Ok(());
        }
        self.locks = None;
        match life {
            LockLife::Session => Err(locks_lost().into()),
            LockLife::Transaction => Err(transaction_lost().into()),
        }
    }

    /// Has something done, within a time limit if there is one.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn perform(
        &mut self,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let bounds = Bounds {
            deadline: Instant::now() + limit.unwrap_or(self.shared.config.limits.statement),
            cancel: Cancel::new(),
            canceled: self.cancellation.listen(),
        };
        let mut canceled = bounds.canceled.clone();
        let cancel = bounds.cancel.clone();
        let counters = self.shared.clone();
        let work = self.attempt(operation, &bounds);
        tokio::pin!(work);
        let done = tokio::select! {
            biased;
            done = &mut work => done,
            _ = canceled.changed() => {
                count(&counters.statistics.counters.canceled);
                cancel.cancel();
                work.await
            }
        };
        done.map_err(|failure| told(failure, &cancel, limit))
    }

    async fn attempt(&mut self, operation: Operation, bounds: &Bounds) -> Result<Answer, Failure> {
        match self.check_locks() {
            // Nobody hears what became of these, and they must be done.
            Err(_) if matches!(operation, Operation::Rollback | Operation::EndLocks) => {}
            checked => checked?,
        }
        match (&operation, self.locks) {
            (Operation::Lock { .. } | Operation::EndLocks, Some((place, _))) => {
                return self.at(place, operation, bounds).await;
            }
            (Operation::Lock { .. }, None) => return self.at_primary(operation, bounds).await,
            (Operation::EndLocks, None) => return Ok(Answer::empty(&self.shared.spool)),
            _ => {}
        }
        if let Some(place) = self.transaction {
            let done = self.at(place, operation, bounds).await;
            return done.map_err(|failure| match failure {
                Failure::NotDone { .. } | Failure::TooFarBehind => transaction_lost().into(),
                failure => failure,
            });
        }
        match &operation {
            Operation::Describe { level, .. } | Operation::Read { level, .. } => {
                let level = *level;
                self.near(operation, level, bounds).await
            }
            Operation::Run { open: Open::Snapshot(level), .. } => {
                let level = *level;
                self.near(operation, level, bounds).await
            }
            Operation::Rollback => Ok(Answer::empty(&self.shared.spool)),
            Operation::Write(_)
            | Operation::Alone(_)
            | Operation::Writes
            | Operation::Run { open: Open::Writer { .. }, .. }
            | Operation::CopyIn { open: Open::Writer { .. }, .. } => {
                self.at_primary(operation, bounds).await
            }
            _ => Err(transaction_lost().into()),
        }
    }

    /// Reads at a copy nearby, or at the primary where none is fresh enough.
    async fn near(
        &mut self,
        mut operation: Operation,
        level: Level,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let began = Instant::now();
        let fallback = match level {
            Level::Current { token, may_fall_back: true } => Some(Level::Session(token)),
            _ => None,
        };
        let is_outage = fallback.is_some() && self.mark.outage.applies();
        if level != Level::Primary
            && !is_outage
            && let Some(answer) = self.at_replica(&operation, level, bounds).await?
        {
            self.shared.statistics.served(served_as(level));
            return Ok(answer);
        }
        if let Some(fallback) = fallback
            && (is_outage || Box::pin(self.finds_no_primary(&operation, began, bounds)).await?)
        {
            let local = self.shard(|it| it.local.clone())?.zip(self.mark.get());
            if let Some((shard, seen)) = local {
                let apply = Box::pin(shard.apply_acknowledged(seen));
                // The read reports a timeout itself.
                let _ = tokio::time::timeout(bounds.left(), apply).await;
            }
            if let Some(answer) = self.at_replica(&operation, fallback, bounds).await? {
                self.fell_back |= !matches!(operation, Operation::Describe { .. });
                self.shared.statistics.served(Served::ReadFallback);
                return Ok(answer);
            }
        }
        let at_primary = self.with_mark(level);
        operation.set_level(at_primary);
        let answer = match self.at_primary(operation.clone(), bounds).await {
            // The user's position predates a restore or a recovery. A client's own token is refused.
            Err(Failure::WrongGeneration(_)) if at_primary != level => {
                if at_primary == Level::Session(self.mark.get()) {
                    self.mark.forget();
                }
                operation.set_level(self.with_mark(level));
                self.at_primary(operation, bounds).await?
            }
            result => result?,
        };
        self.shared.statistics.served(Served::ReadPrimary);
        Ok(answer)
    }

    /// `None` if no nearby replica can serve the level.
    async fn at_replica(
        &mut self,
        operation: &Operation,
        level: Level,
        bounds: &Bounds,
    ) -> Result<Option<Answer>, Failure> {
        let Some(place) = self.near_place()? else { return Ok(None) };
        let mut operation = operation.clone();
        operation.set_level(self.with_mark(level));
        match self.at(place, operation, bounds).await {
            Err(Failure::TooFarBehind | Failure::NotDone { .. } | Failure::Unknown(_)) => Ok(None),
            // The primary decides which generation is current.
            Err(Failure::WrongGeneration(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    async fn finds_no_primary(
        &mut self,
        operation: &Operation,
        began: Instant,
        bounds: &Bounds,
    ) -> Result<bool, Failure> {
        let (Operation::Describe { call, .. }
        | Operation::Read { call, .. }
        | Operation::Run { call, .. }) = operation
        else {
            return Ok(false);
        };
        // A task, so that an outage also begins if every read has a short statement timeout.
        let search = tokio::spawn(self.begins_outage(&call.context, began));
        tokio::select! {
            is_outage = search => Ok(is_outage.unwrap_or(false)),
            () = bounds.cancel.canceled() => Err(ShardError::Canceled.into()),
            () = tokio::time::sleep_until(bounds.deadline.into()) => {
                Err(ShardError::TimedOut("waited for a primary").into())
            }
        }
    }

    /// Fills in what the user has seen.
    fn with_mark(&self, level: Level) -> Level {
        match level {
            Level::Session(given) => Level::Session(self.mark.highest(given)),
            level => level,
        }
    }

    fn near_place(&mut self) -> Result<Option<Place>, Failure> {
        let config = &self.shared.config;
        let node = self.shard(|place| place.read_replica(config.node, &config.dc))?;
        Ok(node.map(|node| if node == config.node { Place::Here } else { Place::At(node) }))
    }

    /// What the directory says of the shard.
    fn shard<T>(&self, look: impl FnOnce(&ShardPlace) -> T) -> Result<T, Failure> {
        let directory = self.directory.borrow();
        match directory.databases.get(&self.database).and_then(|found| found.shards.get(&0)) {
            Some(place) => Ok(look(place)),
            None => Err(Failure::sql(
                SqlState::UNDEFINED_DATABASE,
                format!("database \"{}\" does not exist", self.database),
            )),
        }
    }

    /// Has something done at the primary. What is known not to have been done is
    /// tried again for a bounded time, wherever the primary is then.
    pub(super) async fn at_primary(
        &mut self,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let until = bounds.deadline.min(Instant::now() + self.shared.config.limits.primary_wait);
        let mut has_waited = false;
        let mut failed = None;
        loop {
            let tried = self.primary_place(failed)?;
            let failure = match tried {
                Some(place) => match self.at(place, operation.clone(), bounds).await {
                    Ok(answer) => return Ok(answer),
                    Err(failure) => failure,
                },
                None => Failure::not_done("the database currently has no primary", None),
            };
            self.primary = None;
            let (why, hint) = match failure {
                Failure::NotDone { why, primary } => (why, primary),
                Failure::TooFarBehind => (Box::new(Failure::TooFarBehind.into_error()), None),
                Failure::Unknown(_) if operation.is_repeatable() => {
                    (Box::new(SqlError::outcome_unknown()), None)
                }
                failure => return Err(failure),
            };
            if !has_waited {
                has_waited = true;
                count(&self.shared.statistics.counters.waited_for_primary);
            }
            if bounds.cancel.is_canceled() || Instant::now() >= until {
                return Err(Failure::NotDone { why, primary: hint });
            }
            let asked = tried.map(|place| self.node_of(place));
            failed = asked;
            match hint {
                Some(primary) if Some(primary) != asked => self.primary = Some(primary),
                _ => self.wait_for_change(until).await,
            }
        }
    }

    fn node_of(&self, place: Place) -> NodeId {
        match place {
            Place::Here => self.shared.config.node,
            Place::At(node) => node,
        }
    }

    /// Where the primary should be: what somebody has just said, what the copy here
    /// hears, which is sooner than what the directory is told, or what that says. Whom
    /// the copy hears of may be gone, so it is not believed twice in a row.
    fn primary_place(&self, failed: Option<NodeId>) -> Result<Option<Place>, Failure> {
        let me = self.shared.config.node;
        let told = self.primary;
        let node = self.shard(|place| {
            let heard = || LocalSession::primary_of(place.local.as_ref()?, me);
            told.or_else(|| heard().filter(|node| Some(*node) != failed)).or(place.primary)
        })?;
        Ok(node.map(|node| if node == me { Place::Here } else { Place::At(node) }))
    }

    async fn wait_for_change(&mut self, until: Instant) {
        let wait = LOOK.min(until.saturating_duration_since(Instant::now()));
        let copy = self.shard(|place| place.local.as_ref().map(rung_shard::Shard::state));
        let copy_changes = async {
            match copy {
                Ok(Some(mut state)) => drop(state.changed().await),
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = copy_changes => {}
            // Also when the node that told us of places is gone.
            _ = self.directory.changed() => {}
        }
    }

    async fn at(
        &mut self,
        place: Place,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        self.last = place;
        let is_of_locks = matches!(operation, Operation::Lock { .. } | Operation::EndLocks);
        let done = match place {
            Place::Here => self.here(operation, bounds).await,
            Place::At(node) => Box::pin(self.over_link(node, operation, bounds)).await,
        };
        let (is_open, life) = match (place, &self.local) {
            (Place::Here, None) => (false, None),
            (Place::Here, Some(local)) => (local.has_transaction(), local.lock_life()),
            (Place::At(node), _) => {
                let link = self.link(node);
                (link.has_transaction(), link.lock_life())
            }
        };
        // A transaction may be open elsewhere when locks are taken.
        if !is_of_locks || self.transaction == Some(place) {
            self.was_aborted |= self.has_transaction() && !is_open && done.is_err();
            self.transaction = is_open.then_some(place);
        }
        if is_of_locks || life.is_some() {
            self.locks = life.map(|life| (place, life));
        }
        if let Ok(Answer { token: Some(token), .. }) = &done {
            self.mark.observe(*token);
        }
        done
    }

    async fn here(&mut self, operation: Operation, bounds: &Bounds) -> Result<Answer, Failure> {
        if self.local.as_ref().is_none_or(LocalSession::is_void) {
            let Some(shard) = self.shard(|place| place.local.clone())? else {
                return Err(Failure::not_done("this node has no replica of the database", None));
            };
            self.local = Some(LocalSession::new(&self.shared, shard, &self.database));
        }
        let Some(local) = &mut self.local else {
            return Err(Failure::not_done("this node has no replica of the database", None));
        };
        let done = local.perform(operation, bounds).await;
        if matches!(done, Err(Failure::NotDone { .. })) && !local.has_transaction() {
            // The node may have another handle by now.
            self.local = None;
        }
        done
    }

    fn link(&mut self, node: NodeId) -> &mut Link {
        let known = self.links.iter().position(|link| link.node() == node);
        let index = match known {
            Some(index) => index,
            None => {
                // A link to a node that is neither the primary nor a copy nearby any
                // more is not kept.
                if self.links.len() >= 3 {
                    let is_spare = |link: &Link| link.lock_life().is_none();
                    self.links.remove(self.links.iter().position(is_spare).unwrap_or(0));
                }
                self.links.push(Link::new(self.shared.clone(), node, &self.database));
                self.links.len() - 1
            }
        };
        &mut self.links[index]
    }

    async fn over_link(
        &mut self,
        node: NodeId,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        count(&self.shared.statistics.counters.sent);
        self.link(node).perform(operation, bounds).await
    }

    /// The session ends: what is open is rolled back.
    pub async fn close(&mut self) {
        self.close_transaction().await;
        self.links.clear();
    }

    /// Rolls back what is open.
    pub async fn close_transaction(&mut self) {
        let bounds = Bounds {
            deadline: Instant::now() + Duration::from_secs(1),
            cancel: Cancel::new(),
            canceled: self.cancellation.listen(),
        };
        if let Some(place) = self.transaction {
            let _ = self.at(place, Operation::Rollback, &bounds).await;
        }
    }
}

impl Operation {
    fn set_level(&mut self, to: Level) {
        match self {
            Operation::Describe { level, .. }
            | Operation::Read { level, .. }
            | Operation::Run { open: Open::Snapshot(level), .. } => *level = to,
            _ => {}
        }
    }
}

fn served_as(level: Level) -> Served {
    match level {
        Level::Any => Served::ReadAny,
        Level::Bounded(_) => Served::ReadBounded,
        Level::Session(_) => Served::ReadSession,
        Level::Current { .. } => Served::ReadCurrent,
        Level::Linearizable => Served::ReadLinearizable,
        Level::Primary => Served::ReadPrimary,
    }
}

/// What the client is told. What it has asked for itself, or its own limit, is said
/// in PostgreSQL's words.
fn told(failure: Failure, cancel: &Cancel, limit: Option<Duration>) -> SqlError {
    let mut error = failure.into_error();
    if error.state == SqlState::QUERY_CANCELED {
        if cancel.is_canceled() {
            "canceling statement due to user request".clone_into(&mut error.message);
        } else if limit.is_some() {
            "canceling statement due to statement timeout".clone_into(&mut error.message);
        }
    }
    error
}
