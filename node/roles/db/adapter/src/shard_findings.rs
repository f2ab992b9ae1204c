//! `ctl doctor` warnings about shards that are nearly full or much larger than the others.

use rung_api::{Finding, Severity};
use rung_control_plane::queries::databases::shards_told;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::finding;
use rung_sql::sharding::{SLOTS, SlotSet};

/// A shard is uneven from this multiple of the other shards' mean size.
const UNEVEN_FACTOR: u64 = 2;
/// Smaller differences are not worth a split.
const UNEVEN_MIN_BYTES: u64 = 256 << 20;
/// A shard with fewer slots was isolated for one key, and is small on purpose.
const MIN_REGULAR_SLOTS: usize = SLOTS as usize / 256;

/// What the checks need to know about a shard.
struct ShardSize {
    number: u32,
    bytes: u64,
    slots: usize,
    /// Of the nodes with a replica, the one with the least free disk space, and that space.
    tightest: Option<(String, u64)>,
}

/// The warnings for all sharded databases.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for database in
        state.stores(StoreKind::Database).filter(|it| it.shards.len() > 1 && !it.is_inactive())
    {
        let (mut sizes, mut is_settled) = (Vec::new(), true);
        for (number, record) in &database.shards {
            let status = shards_told(&database.name, view).find(|it| it.shard == *number);
            is_settled &= status.is_some_and(|it| it.misplaced == 0 && it.problem.is_none());
            let Some(status) = status else { continue };
            let holders = view.soft.values().filter(|node| {
                let has_replica = node.databases.iter().any(|copy| copy.group == record.group);
                has_replica && view.is_up(node.node) && node.host.disk_total > 0
            });
            let tightest = holders.min_by_key(|node| node.host.disk_available);
            sizes.push(ShardSize {
                number: *number,
                bytes: status.bytes,
                slots: status.slots.parse::<SlotSet>().map_or(0, |slots| slots.len()),
                tightest: tightest.map(|it| (state.node_name(it.node), it.host.disk_available)),
            });
        }
        findings.extend(sizes.iter().filter_map(|shard| full(&database.name, shard)));
        // Sizes differ while rows move.
        if is_settled {
            findings.extend(uneven(&database.name, &sizes));
        }
    }
    findings
}

/// A replica that is larger than the free space beside it cannot be backed up or rebuilt there.
fn full(database: &str, shard: &ShardSize) -> Option<Finding> {
    let ShardSize { number, bytes, .. } = shard;
    let (node, free) = shard.tightest.as_ref().filter(|(_, free)| free < bytes)?;
    let message = format!(
        "shard {number} of {database} is nearly full: it holds {} MiB, and {node} has {} MiB free",
        bytes >> 20,
        free >> 20
    );
    let next = match shard.slots {
        0 | 1 => format!("enlarge the disk of {node}; this shard cannot be split further"),
        _ => format!(
            "enlarge the disk of {node}, or add nodes and run `ctl shard split {database} {number}`"
        ),
    };
    Some(finding(Severity::Warning, "shards", message, &next).of_store(database))
}

/// The largest shard that can be split, if it is far larger than the others.
fn uneven(database: &str, shards: &[ShardSize]) -> Option<Finding> {
    let regular = || shards.iter().filter(|shard| shard.slots >= MIN_REGULAR_SLOTS);
    let ShardSize { number, bytes, .. } = regular().max_by_key(|shard| shard.bytes)?;
    let others = || regular().filter(|shard| shard.number != *number);
    let mean =
        others().map(|shard| shard.bytes).sum::<u64>().checked_div(others().count() as u64)?;
    if *bytes <= mean.saturating_mul(UNEVEN_FACTOR) || bytes - mean < UNEVEN_MIN_BYTES {
        return None;
    }
    let message = format!(
        "the shards of {database} are uneven: shard {number} holds {} MiB, the others {} MiB on \
         average",
        bytes >> 20,
        mean >> 20
    );
    let mut next = format!(
        "`ctl shard split {database} {number}` halves it; `ctl shard isolate` moves one large key"
    );
    if *number == 0 {
        next += &format!("; tables without a key stay on shard 0, see `ctl shard ls {database}`");
    }
    Some(finding(Severity::Warning, "shards", message, &next).of_store(database))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shards from pairs of MiB and slots.
    fn shards(sizes: &[(u64, usize)]) -> Vec<ShardSize> {
        let shard = |(number, (mib, slots)): (u32, &(u64, usize))| ShardSize {
            number,
            bytes: mib << 20,
            slots: *slots,
            tightest: Some(("n2".to_owned(), 1000 << 20)),
        };
        (0..).zip(sizes).map(shard).collect()
    }

    #[test]
    fn a_shard_is_full_when_it_exceeds_the_free_space_of_a_replica() {
        let all = shards(&[(1000, 8000), (1001, 8383), (5000, 1)]);
        assert_eq!(full("shop", &all[0]), None);
        let warning = full("shop", &all[1]).unwrap();
        assert_eq!(
            warning.message,
            "shard 1 of shop is nearly full: it holds 1001 MiB, and n2 has 1000 MiB free"
        );
        assert!(warning.next.contains("`ctl shard split shop 1`"));
        assert!(full("shop", &all[2]).unwrap().next.contains("cannot be split"));
    }

    #[test]
    fn a_shard_is_uneven_above_twice_the_mean_of_the_others() {
        let warning = uneven("shop", &shards(&[(300, 5000), (900, 5000), (500, 6384)])).unwrap();
        assert!(warning.message.contains("shard 1 holds 900 MiB, the others 400 MiB"));
        assert!(warning.next.starts_with("`ctl shard split shop 1`"));
        let warning = uneven("shop", &shards(&[(900, 8192), (100, 8192)])).unwrap();
        assert!(warning.next.contains("tables without a key"));
    }

    #[test]
    fn small_differences_and_isolated_keys_are_not_reported() {
        for sizes in [
            &[(800, 8192), (400, 8192)][..],
            &[(200, 8192), (1, 8192)],
            &[(9000, 16_383), (10, 1)],
            &[(500, 8192), (500, 8191), (9000, 1)],
        ] {
            assert_eq!(uneven("shop", &shards(sizes)), None, "{sizes:?}");
        }
    }
}
