//! Limits that the apps of a node share fairly.
//!
//! A [`Budget`] uses a dynamic threshold: a tenant may hold at most seven times what remains free.
//! One tenant alone can take seven eighths, a second one seven eighths of the rest, and so on. No
//! share is configured, and little is reserved for idle tenants. As permits are returned, busy
//! tenants converge on equal shares, because the largest holder is refused first.
//!
//! Each call takes a lock, so use a budget per connection, stream or buffer, not per request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

/// A tenant may hold this multiple of the free amount.
const SHARE_FACTOR: u64 = 7;

/// The amount that a tenant must leave free in order to hold `held`. Its first unit is exempt, so
/// that the last unit is usable.
pub fn min_free(held: u64) -> u64 {
    held.saturating_sub(1).div_ceil(SHARE_FACTOR)
}

/// The party that a permit is charged to, usually an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tenant(pub u32);

impl Tenant {
    /// The node's own work, which may use the whole budget.
    pub const NODE: Tenant = Tenant(0);

    /// Hashes `name` with FNV-1a. The result is the same on every node, and never [`Self::NODE`].
    pub fn of(name: &str) -> Tenant {
        let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Tenant(name.bytes().fold(0x811c_9dc5, mix).max(1))
    }
}

/// The budget, or the tenant's share of it, is used up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit on {name} is reached; retry later, or raise {option}")]
pub struct Exhausted {
    /// The name of the limit.
    pub name: &'static str,
    /// The option that raises it.
    pub option: &'static str,
}

/// A snapshot of a [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The name of the limit.
    pub name: &'static str,
    /// The option that raises it.
    pub option: &'static str,
    /// The total of all live permits.
    pub used: u64,
    /// The size of the budget.
    pub max: u64,
    /// The number of refusals since the budget was created.
    pub refused: u64,
    /// The time of the last refusal.
    pub last_refusal: Option<Instant>,
}

impl Usage {
    /// Describes a limit that is enforced without a [`Budget`].
    pub fn new(name: &'static str, option: &'static str, used: u64, max: u64) -> Self {
        Self { name, option, used, max, refused: 0, last_refusal: None }
    }
}

/// An amount of one resource that tenants take from without waiting.
#[derive(Debug)]
pub struct Budget(Mutex<State>);

#[derive(Debug)]
struct State {
    usage: Usage,
    /// Has no entry for a tenant that holds nothing.
    held: HashMap<Tenant, u64>,
}

impl Budget {
    /// Creates a budget of `max` units. `option` is the flag of `rungd` that raises it.
    pub fn new(name: &'static str, option: &'static str, max: u64) -> Arc<Budget> {
        let usage = Usage::new(name, option, 0, max);
        Arc::new(Budget(Mutex::new(State { usage, held: HashMap::new() })))
    }

    /// Charges `amount` to `tenant` until the permit is dropped.
    pub fn try_take(self: &Arc<Self>, tenant: Tenant, amount: u64) -> Result<Permit, Exhausted> {
        self.0.lock().take(tenant, amount)?;
        Ok(Permit { budget: Arc::clone(self), tenant, amount })
    }

    /// Returns the current use and the refusals so far.
    pub fn usage(&self) -> Usage {
        self.0.lock().usage
    }

    /// Returns the total of a tenant's permits.
    pub fn held_by(&self, tenant: Tenant) -> u64 {
        self.0.lock().held.get(&tenant).copied().unwrap_or(0)
    }
}

impl State {
    fn take(&mut self, tenant: Tenant, amount: u64) -> Result<(), Exhausted> {
        if amount == 0 {
            return Ok(());
        }
        let usage = &mut self.usage;
        let held = self.held.get(&tenant).copied().unwrap_or(0).saturating_add(amount);
        let free = (usage.max - usage.used).checked_sub(amount);
        if !free.is_some_and(|free| tenant == Tenant::NODE || free >= min_free(held)) {
            usage.refused += 1;
            usage.last_refusal = Some(Instant::now());
            return Err(Exhausted { name: usage.name, option: usage.option });
        }
        usage.used += amount;
        self.held.insert(tenant, held);
        Ok(())
    }

    fn release(&mut self, tenant: Tenant, amount: u64) {
        self.usage.used -= amount;
        match self.held.get_mut(&tenant) {
            Some(held) if *held > amount => *held -= amount,
            _ => {
                self.held.remove(&tenant);
            }
        }
    }
}

/// A part of a [`Budget`], returned on drop.
#[derive(Debug)]
#[must_use = "dropping a permit returns it to the budget"]
pub struct Permit {
    budget: Arc<Budget>,
    tenant: Tenant,
    amount: u64,
}

impl Permit {
    /// Returns the amount held.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Adds `amount` to the permit. A refusal leaves the permit unchanged.
    pub fn try_grow(&mut self, amount: u64) -> Result<(), Exhausted> {
        self.budget.0.lock().take(self.tenant, amount)?;
        self.amount += amount;
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.0.lock().release(self.tenant, self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(budget: &Arc<Budget>, tenant: Tenant) -> Vec<Permit> {
        std::iter::from_fn(|| budget.try_take(tenant, 1).ok()).collect()
    }

    #[test]
    fn each_tenant_leaves_a_share_and_the_node_takes_the_rest() {
        let budget = Budget::new("streams", "--max-streams", 640);
        let held = [Tenant(1), Tenant(2), Tenant::NODE].map(|tenant| fill(&budget, tenant));
        assert_eq!(held.each_ref().map(Vec::len), [560, 70, 10]);
        let usage = budget.usage();
        assert_eq!((usage.used, usage.refused, usage.last_refusal.is_some()), (640, 3, true));
        drop(held);
        assert_eq!(budget.usage().used, 0);
        assert!(budget.0.lock().held.is_empty());
    }

    #[test]
    fn busy_tenants_converge_on_equal_shares() {
        let budget = Budget::new("streams", "--max-streams", 150);
        let mut tenants = [(Tenant(1), Vec::new()), (Tenant(2), Vec::new())];
        for _ in 0..150 {
            for (tenant, held) in &mut tenants {
                held.truncate(held.len().saturating_sub(5));
                held.extend(fill(&budget, *tenant));
            }
        }
        assert!(tenants.iter().all(|(_, held)| held.len() >= 60));
    }

    #[test]
    fn a_refusal_takes_nothing_and_names_the_option() {
        let budget = Budget::new("buffers", "--buffer-memory", 80);
        assert!(budget.try_take(Tenant(1), 80).is_err());
        let mut permit = budget.try_take(Tenant(1), 60).unwrap();
        assert!(permit.try_grow(u64::MAX).unwrap_err().to_string().contains("--buffer-memory"));
        permit.try_grow(10).unwrap();
        assert_eq!((permit.amount(), budget.usage().used), (70, 70));
    }

    #[test]
    fn tenants_match_the_published_fnv_vectors() {
        assert_eq!(["a", "foobar"].map(Tenant::of), [Tenant(0xe40c_292c), Tenant(0xbf9c_f968)]);
    }
}
