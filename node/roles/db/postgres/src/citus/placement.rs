//! Where rows are, and the moves that change it.
//!
//! Citus divides the hashes of a key into ranges, which it calls shards. A range moves with the
//! same range of all colocated tables. A distributed schema is one range.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rung_api::{HotShardKey, KeyPlace, KeyRequest, TableSpread};
use rung_proto::{Code, Failure};
use serde::Deserialize;

use super::{FIRST_PORT, Schema, Session, address, literal};

/// The API reports shares and positions in this many parts.
const SLOTS: u64 = 16_384;

/// An aggregate over `pg_class c`. Logical replication needs WAL and an index that identifies rows,
/// since not all types can be compared. Without them, writes wait instead.
const TRANSFER_MODE: &str = "CASE WHEN bool_and(relkind = 'p'
    OR relpersistence = 'p' AND pg_get_replica_identity_index(c.oid) IS NOT NULL)
    THEN 'force_logical' ELSE 'block_writes' END";

#[derive(Clone, Debug, Deserialize)]
struct Range {
    /// Citus's shard IDs, one for each table.
    ids: Vec<u64>,
    /// Each class is balanced separately: a colocation group, or 0 for all schemas.
    class: u32,
    /// The first hash, counted from 0, and the number of hashes.
    start: u64,
    width: u64,
    shard: u32,
    mode: String,
}

/// The ranges of a database.
#[derive(Debug, Default)]
pub struct Placements {
    ranges: Vec<Range>,
    /// The shards that are not dedicated to one key.
    regular: BTreeSet<u32>,
}

impl Placements {
    pub async fn read(session: &Session) -> Result<Self, Failure> {
        if !session.has_citus().await? {
            return Ok(Self::default());
        }
        let ranges = format!(
            "SELECT array_agg(shardid ORDER BY shardid) AS ids, nodeport - {FIRST_PORT} AS shard,
                 CASE partmethod WHEN 'h' THEN colocationid ELSE 0 END AS class,
                 coalesce(shardminvalue::int8 + 2147483648, 0) AS start,
                 coalesce(shardmaxvalue::int8 - shardminvalue::int8 + 1, 134217728) AS width,
                 {TRANSFER_MODE} AS mode
             FROM pg_dist_partition JOIN pg_dist_shard USING (logicalrelid)
             JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node USING (groupid)
             JOIN pg_class c ON c.oid = logicalrelid
             WHERE repmodel <> 't' AND colocationid <> 0
             GROUP BY colocationid, partmethod, shardminvalue, shardmaxvalue, nodeport ORDER BY 1"
        );
        let regular =
            format!("SELECT nodeport - {FIRST_PORT} FROM pg_dist_node WHERE shouldhaveshards");
        let regular = session.rows(&regular).await?;
        let regular = regular.iter().flatten().filter_map(|shard| shard.parse().ok()).collect();
        Ok(Self { ranges: session.records(&ranges).await?, regular })
    }

    /// A shard's share of all ranges, out of 16,384.
    pub fn slots(&self, shard: u32) -> u32 {
        let own: u64 = self.ranges.iter().filter(|it| it.shard == shard).map(|it| it.width).sum();
        match self.ranges.iter().map(|it| it.width).sum::<u64>() {
            0 => u32::from(shard == 0) * SLOTS as u32,
            all => (own * SLOTS).div_ceil(all) as u32,
        }
    }

    /// Returns the total width of a class on a shard.
    fn loads(&self) -> impl Fn(u32, u32) -> u64 + use<> {
        let mut loads = BTreeMap::new();
        for range in &self.ranges {
            *loads.entry((range.class, range.shard)).or_insert(0) += range.width;
        }
        move |class, shard| loads.get(&(class, shard)).copied().unwrap_or(0)
    }

    /// The next range for a new shard: from the fullest source, while that evens them out.
    fn next_to_fill(&self, shard: u32, from: Option<u32>) -> Option<&Range> {
        let load = self.loads();
        self.ranges
            .iter()
            .filter(|it| from.map_or(self.regular.contains(&it.shard), |from| from == it.shard))
            .filter(|it| load(it.class, it.shard) > load(it.class, shard) + it.width)
            .min_by_key(|it| Reverse((load(it.class, it.shard), it.width)))
    }

    /// The next range to leave a shard, and the emptiest other shard.
    fn next_to_drain(&self, shard: u32) -> Option<(&Range, u32)> {
        let (range, load) = (self.ranges.iter().find(|it| it.shard == shard)?, self.loads());
        let others = self.regular.iter().rev().copied().filter(|other| *other != shard);
        Some((range, others.min_by_key(|other| load(range.class, *other)).unwrap_or(0)))
    }

    /// `table` is quoted for SQL.
    async fn range_of(&self, session: &Session, table: &str, key: &str) -> Result<&Range, Failure> {
        let (table, key) = (literal(table), literal(key));
        let query = format!("SELECT get_shard_id_for_distribution_column({table}, {key})");
        let id: Option<u64> = session.first(&query).await?.and_then(|id| id.parse().ok());
        let range = id.and_then(|id| self.ranges.iter().find(|range| range.ids.contains(&id)));
        range.ok_or_else(|| Failure::new(Code::Unreachable, "the key is moving").next("try again"))
    }
}

impl Range {
    fn place(&self) -> KeyPlace {
        KeyPlace { slot: ((self.start * SLOTS) >> 32) as u16, shard: self.shard }
    }
}

/// The steps of jobs make at most one move, and return whether the job is done.
impl Session {
    pub async fn fill(&self, shard: u32, from: Option<u32>) -> Result<bool, Failure> {
        let placements = Placements::read(self).await?;
        self.move_range(placements.next_to_fill(shard, from).map(|range| (range, shard))).await
    }

    pub async fn drain(&self, shard: u32) -> Result<bool, Failure> {
        let placements = Placements::read(self).await?;
        self.move_range(placements.next_to_drain(shard)).await
    }

    pub async fn isolate(&self, shard: u32, key: &KeyRequest) -> Result<bool, Failure> {
        if self.copy_reference_tables(shard).await? {
            return Ok(false);
        }
        let (table, range) = self.find_key(key).await?;
        if range.class == 0 || range.width == 1 {
            return self.move_range((range.shard != shard).then_some((&range, shard))).await;
        }
        // Logical replication within one server never catches up with updates.
        let (table, key) = (literal(&table), literal(&key.key));
        let split = format!(
            "SELECT isolate_tenant_to_new_shard({table}, {key}::text, 'CASCADE', 'block_writes')"
        );
        self.execute(&split).await.map(|()| false)
    }

    async fn move_range(&self, next: Option<(&Range, u32)>) -> Result<bool, Failure> {
        let Some((range, to)) = next else { return Ok(true) };
        if !self.copy_reference_tables(to).await? {
            let (id, from, to, mode) =
                (range.ids[0], address(range.shard), address(to), &range.mode);
            self.execute(&format!(
                "SELECT citus_move_shard_placement({id}, {from}, {to}, '{mode}')"
            ))
            .await?;
        }
        Ok(false)
    }

    /// Copies the reference tables to a shard that lacks them, and returns whether it did.
    pub async fn copy_reference_tables(&self, shard: u32) -> Result<bool, Failure> {
        let missing = format!(
            "SELECT min(shardid), {TRANSFER_MODE}
             FROM pg_dist_partition JOIN pg_dist_shard USING (logicalrelid)
             JOIN pg_class c ON c.oid = logicalrelid
             WHERE repmodel = 't' AND shardid NOT IN
                 (SELECT shardid FROM pg_dist_shard_placement WHERE nodeport = {})
             HAVING count(*) > 0",
            FIRST_PORT + shard
        );
        let missing = self.rows(&missing).await?.concat();
        let [id, mode] = &missing[..] else { return Ok(false) };
        let (from, to) = (address(0), address(shard));
        let copy = format!("SELECT citus_copy_shard_placement({id}, {from}, {to}, '{mode}')");
        self.execute(&copy).await.map(|()| true)
    }

    async fn find_key(&self, key: &KeyRequest) -> Result<(String, Range), Failure> {
        let schema = Schema::read(self).await?;
        let table = schema.find(&key.table)?;
        if !matches!(table.spread, Some(TableSpread::Key(_) | TableSpread::Schema)) {
            return Err(Failure::new(
                Code::Precondition,
                format!("{} has no shard key", table.name),
            )
            .next("set one with `ctl shard key`"));
        }
        let placements = Placements::read(self).await?;
        Ok((table.name.clone(), placements.range_of(self, &table.name, &key.key).await?.clone()))
    }

    pub async fn locate(&self, key: &KeyRequest) -> Result<KeyPlace, Failure> {
        Ok(self.find_key(key).await?.1.place())
    }

    /// The keys and schemas that used the most CPU time. Only `superuser` can read the statistics.
    pub async fn hot_keys(&self, superuser: &Self) -> Result<Vec<HotShardKey>, Failure> {
        const QUERY: &str = "
            SELECT tenant_attribute, (SELECT min(logicalrelid::oid) FROM pg_dist_partition
                                      WHERE colocationid = colocation_id),
                sum(cpu) / nullif(sum(sum(cpu)) OVER (), 0)
            FROM citus_stat_tenants(true),
                LATERAL (SELECT cpu_usage_in_this_period + cpu_usage_in_last_period AS cpu) used
            GROUP BY tenant_attribute, colocation_id ORDER BY 3 DESC LIMIT 20";
        let (placements, mut keys) = (Placements::read(self).await?, Vec::new());
        if placements.ranges.is_empty() {
            return Ok(keys);
        }
        for row in superuser.rows(QUERY).await? {
            let [key, oid, share] = &row[..] else { continue };
            let (Ok(oid), Ok(share)) = (oid.parse::<u32>(), share.parse()) else { continue };
            let table = self.first(&format!("SELECT {oid}::regclass")).await?.unwrap_or_default();
            // Its table may have been dropped.
            if let Ok(range) = placements.range_of(self, &table, key).await {
                let KeyPlace { slot, shard } = range.place();
                keys.push(HotShardKey { table, key: key.clone(), share, shard, slot });
            }
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(all: &Placements) -> [usize; 5] {
        [0, 1, 2, 3, 4].map(|shard| all.ranges.iter().filter(|it| it.shard == shard).count())
    }

    fn split(all: &mut Placements, shard: u32, from: Option<u32>) -> [usize; 5] {
        all.regular.insert(shard);
        while let Some(index) = all.next_to_fill(shard, from).map(|it| it.start as usize) {
            all.ranges[index].shard = shard;
        }
        counts(all)
    }

    #[test]
    fn splits_and_merges_balance_the_regular_shards() {
        let range = |start| Range {
            ids: Vec::new(),
            class: 1,
            start,
            width: 8,
            shard: 0,
            mode: String::new(),
        };
        let mut all = Placements { ranges: (0..32).map(range).collect(), regular: [0].into() };
        assert_eq!(split(&mut all, 1, None), [16, 16, 0, 0, 0]);
        assert_eq!(split(&mut all, 2, Some(1)), [16, 8, 8, 0, 0]);
        assert_eq!(split(&mut all, 3, None), [8, 8, 8, 8, 0]);
        assert_eq!(all.slots(3), 4096);
        all.ranges.push(Range { width: 1, shard: 4, ..range(32) });
        while let Some((index, to)) = all.next_to_drain(1).map(|(it, to)| (it.start as usize, to)) {
            all.ranges[index].shard = to;
        }
        assert_eq!(counts(&all), [10, 0, 11, 11, 1]);
    }
}
