//! How fresh a read is: waits until this copy has what the read must see.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_consensus::{Group, GroupRole, Leadership};
use tokio::runtime::Handle;
use tokio::time::timeout_at;

use crate::core::Core;
use crate::error::ShardError;
use crate::read::ReadLevel;
use crate::read::barrier::SharedBarrier;
use crate::token::Token;

/// After this, the caller may find another primary.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a replica that could not serve a current read refers further ones to the primary.
const BEHIND_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) struct Fresh {
    strict: SharedBarrier,
    leased: SharedBarrier,
    /// When a current read last timed out on this follower, and the term.
    fell_behind: Mutex<Option<(Instant, u64)>>,
}

impl Fresh {
    pub fn new(runtime: &Handle) -> Self {
        let [strict, leased] = [false, true].map(|it| SharedBarrier::new(it, runtime.clone()));
        Self { strict, leased, fell_behind: Mutex::default() }
    }

    /// Returns when a reading that begins then is as fresh as `level` asks.
    pub async fn wait(
        &self,
        core: &Core,
        group: &Group,
        level: ReadLevel,
        until: Instant,
    ) -> Result<(), ShardError> {
        match level {
            ReadLevel::Any => Ok(()),
            ReadLevel::Leased => self.check_lease(core, group, until).await,
            ReadLevel::Session(token) => {
                // The primary announces a commit late, unless a replica requests it.
                let request = async {
                    let _ = self.leased.wait(group, Instant::now(), until).await;
                    std::future::pending().await
                };
                tokio::select! {
                    biased;
                    reached = session(core, token, until) => reached?,
                    () = request => {}
                }
                self.check_lease(core, group, until).await
            }
            ReadLevel::Current if group.is_current() => Ok(()),
            ReadLevel::Current => self.catch_up(core, group, until).await,
            ReadLevel::Linearizable => self.strict.wait(group, Instant::now(), until).await,
            ReadLevel::Bounded(age) => {
                let asked = Instant::now();
                let oldest = asked.checked_sub(age);
                if self.strict.confirmed().is_some_and(|confirmed| Some(confirmed) >= oldest) {
                    return Ok(());
                }
                match self.strict.wait(group, oldest.unwrap_or(asked), until).await {
                    Err(ShardError::NoQuorum | ShardError::TimedOut(_)) => {
                        Err(ShardError::TooFarBehind)
                    }
                    asked => asked,
                }
            }
        }
    }

    /// A former primary counts as one until it has caught up with its successor, or has lost
    /// contact after following it.
    async fn check_lease(
        &self,
        core: &Core,
        group: &Group,
        until: Instant,
    ) -> Result<(), ShardError> {
        let led = core.led_epoch.load(Ordering::Relaxed);
        if led == 0 {
            return Ok(());
        }
        // Followers refuse their vote for this long after a heartbeat.
        let (now, lease) = (Instant::now(), core.config.group.election.1);
        let since = now.checked_sub(lease).unwrap_or(now);
        let (is_leader, has_lease) = {
            let status = group.status();
            let status = status.borrow();
            let is_recent = status.quorum_acknowledged.is_some_and(|at| at.into_std() > since);
            // One of two voters cannot be replaced without its own vote.
            (status.is_leader(), is_recent || status.voters.len() <= 2 && !status.changing)
        };
        if has_lease {
            return Ok(());
        }
        let until = until.min(now + lease + LEASE_TIMEOUT);
        let is_confirmed = self.strict.wait(group, since, until).await.is_ok();
        let has_followed = !is_leader && core.gate.position().epoch > led;
        if !is_confirmed && !has_followed {
            return Err(ShardError::NoQuorum);
        }
        if !is_leader {
            let _ = core.led_epoch.compare_exchange(led, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fails early enough for the caller to try the primary, or another primary.
    async fn catch_up(&self, core: &Core, group: &Group, until: Instant) -> Result<(), ShardError> {
        let fell_behind = || self.fell_behind.lock();
        let Leadership { role, term, .. } = group.leadership().borrow().clone();
        let (now, leads) = (Instant::now(), role == GroupRole::Leader);
        if !leads && fell_behind().is_some_and(|it| it.1 == term && now < it.0 + BEHIND_BACKOFF) {
            return Err(ShardError::NoQuorum);
        }
        let timeout = if leads { LEASE_TIMEOUT } else { core.config.limits.session_wait };
        let limit = now + core.config.group.election.1 + timeout;
        match self.leased.wait(group, now, until.min(limit)).await {
            Err(ShardError::TimedOut(_) | ShardError::NoQuorum) if Instant::now() >= limit => {
                *fell_behind() = Some((limit, term));
                Err(ShardError::NoQuorum)
            }
            result => result,
        }
    }
}

/// Waits until this copy has what the session has seen already.
async fn session(core: &Core, token: Token, until: Instant) -> Result<(), ShardError> {
    check_token(core, &token)?;
    if core.gate.position().sequence >= token.sequence {
        return Ok(());
    }
    let until = until.min(Instant::now() + core.config.limits.session_wait);
    let mut settled = core.settled.subscribe();
    let reached = settled.wait_for(|settled| settled.sequence >= token.sequence);
    match timeout_at(until.into(), reached).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(ShardError::Stopped("it was closed".to_owned())),
        Err(_) => Err(ShardError::TooFarBehind),
    }
}

pub(crate) fn check_token(core: &Core, token: &Token) -> Result<(), ShardError> {
    let config = &core.config;
    if token.generation != config.generation {
        return Err(ShardError::WrongGeneration {
            token: token.generation,
            shard: config.generation,
        });
    }
    if token.shard != config.number {
        return Err(ShardError::WrongShard { token: token.shard, shard: config.number });
    }
    Ok(())
}
