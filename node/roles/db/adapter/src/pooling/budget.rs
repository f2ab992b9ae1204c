//! Divides a server's sessions among the nodes by max-min fairness.

/// Every node may open this many without a claim, so that a first transaction never waits.
const MIN_SHARE: usize = 2;
const MAX_DEFAULT_POOL_SIZE: usize = 50;

#[derive(Clone, Copy)]
pub struct Budget {
    total: usize,
    pub max_share: usize,
}

impl Budget {
    /// A quarter remains for pinned clients and for the nodes' own sessions.
    pub fn transactions(max_connections: usize) -> Self {
        Self { total: max_connections * 3 / 4, max_share: MAX_DEFAULT_POOL_SIZE }
    }

    /// A node can get as many as it would in a cluster of three.
    pub fn replica_reads(max_connections: usize) -> Self {
        let total = max_connections / 5;
        Self { total, max_share: (total / 3).max(MIN_SHARE) }
    }

    pub fn equal_share(self, nodes: usize) -> usize {
        (self.total / nodes.max(1)).clamp(MIN_SHARE, self.max_share)
    }

    /// The share of a node that wants `own` sessions. The largest demands are cut to a common
    /// ceiling until all fit, and the remainder raises the smallest ones to a common floor.
    pub fn share(self, own: usize, others: &[usize]) -> usize {
        let fits = |floor: usize, ceiling: usize| {
            let shares = others.iter().chain([&own]).map(|it| (*it).clamp(floor, ceiling));
            shares.sum::<usize>() <= self.total
        };
        let ceiling = (0..=self.max_share).rfind(|it| fits(0, *it)).unwrap_or(0);
        let floor = (0..=ceiling).rfind(|it| fits(*it, ceiling)).unwrap_or(0);
        own.clamp(floor, ceiling).max(MIN_SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_nodes_take_nothing_away_and_busy_ones_stay_within_the_budget() {
        let budget = Budget::transactions(200);
        for nodes in 1..=60 {
            assert_eq!(budget.share(0, &vec![0; nodes - 1]), budget.equal_share(nodes));
            for busy in 1..=nodes {
                let others = [vec![50; busy - 1], vec![0; nodes - busy]].concat();
                assert_eq!(budget.share(50, &others), budget.equal_share(busy));
            }
        }
        assert_eq!(budget.share(10, &[50, 50, 50, 50]), 10);
        assert_eq!(budget.share(50, &[10, 50, 50, 50]), 35);
        assert_eq!(budget.share(0, &[50, 50, 50, 50]), MIN_SHARE);
    }
}
