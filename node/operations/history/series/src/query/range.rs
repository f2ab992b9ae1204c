//! The range, step and tier of a query.

use rung_api::HistoryQuery;

use super::QueryError;
use crate::tier::{HOUR_MS, SAMPLE_MS, Tier, ceil, floor};

/// How long after a boundary the samples of all nodes are expected to have arrived.
pub const SETTLE_MS: u64 = 2_000;
const DEFAULT_POINTS: u64 = 360;
const MAX_POINTS: u64 = 1_500;
/// The default steps, in seconds.
const ROUND_STEPS: [u64; 12] = [10, 20, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// The finest tier that reaches back to the start.
    pub tier: Tier,
    pub start_ms: u64,
    pub end_ms: u64,
    pub step_ms: u64,
    /// Whether it ends with the most recent sample.
    pub is_live: bool,
}

impl Range {
    pub fn of(query: &HistoryQuery, now_ms: u64) -> Result<Self, QueryError> {
        if query.since_ms.is_some_and(|since| since >= query.until_ms.unwrap_or(now_ms + 1)) {
            return Err(QueryError::EmptyRange);
        }
        let latest_ms = floor(now_ms.saturating_sub(SETTLE_MS), SAMPLE_MS).max(SAMPLE_MS);
        let oldest_ms = latest_ms.saturating_sub(Tier::Month.retention_ms());
        let until_ms = query.until_ms.map_or(latest_ms, |until| until.min(latest_ms));
        if until_ms <= oldest_ms {
            return Err(QueryError::Expired);
        }
        let last_ms = query.last_ms.unwrap_or(HOUR_MS);
        let since_ms = query.since_ms.unwrap_or(until_ms.saturating_sub(last_ms));
        let since_ms = since_ms.clamp(oldest_ms, until_ms - 1);
        let reaches = |tier: &Tier| latest_ms - since_ms <= tier.retention_ms();
        let tier = Tier::ALL.into_iter().find(reaches).unwrap_or(Tier::Month);
        let end_ms = ceil(until_ms, tier.step_ms()).min(latest_ms);
        let mut start_ms = floor(since_ms, tier.step_ms());
        let length_ms = end_ms - start_ms;
        let step_ms = match query.step_ms {
            // At least the requested length gives one step, however the range was rounded.
            Some(step_ms) if step_ms >= until_ms - since_ms => ceil(length_ms, tier.step_ms()),
            Some(step_ms) => ceil(step_ms.max(length_ms.div_ceil(MAX_POINTS)), tier.step_ms()),
            None => {
                let min_ms = (length_ms / DEFAULT_POINTS).max(tier.step_ms());
                let mut steps = ROUND_STEPS.into_iter().map(|seconds| seconds * 1000);
                let step_ms = steps.find(|step_ms| *step_ms >= min_ms).unwrap_or(3 * HOUR_MS);
                // Aligned steps keep a graph stable while it scrolls.
                start_ms = floor(start_ms, step_ms);
                step_ms
            }
        };
        Ok(Self { tier, start_ms, end_ms, step_ms, is_live: end_ms == latest_ms })
    }

    pub fn points(&self) -> usize {
        (self.end_ms - self.start_ms).div_ceil(self.step_ms) as usize
    }

    /// The step that contains a time.
    pub fn point(&self, time_ms: u64) -> Option<usize> {
        let is_inside = (self.start_ms..self.end_ms).contains(&time_ms);
        is_inside.then(|| ((time_ms - self.start_ms) / self.step_ms) as usize)
    }

    /// The start and end of a step.
    pub fn bounds(&self, point: usize) -> (u64, u64) {
        let from_ms = self.start_ms + point as u64 * self.step_ms;
        (from_ms, self.end_ms.min(from_ms + self.step_ms))
    }
}
