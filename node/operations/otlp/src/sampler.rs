//! Decides which requests are traced.

/// The bits of a trace ID that W3C Trace Context expects to be random.
const RANDOM_BITS: u32 = 56;

/// A sampler of `OTEL_TRACES_SAMPLER`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sampler {
    /// Whether the decision of the client applies, if it has sent one.
    pub is_parent_based: bool,
    /// From 0 to 1.
    pub ratio: f64,
}

impl Sampler {
    /// The decision depends only on the arguments, so nodes with the same sampler agree.
    pub fn is_sampled(&self, trace_id: u128, is_parent_sampled: Option<bool>) -> bool {
        let range = 1_u64 << RANDOM_BITS;
        let by_ratio = || trace_id as u64 % range < (self.ratio * range as f64) as u64;
        is_parent_sampled.filter(|_| self.is_parent_based).unwrap_or_else(by_ratio)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_applies_unless_a_parent_has_decided() {
        let count = |is_parent_based, ratio, parent| {
            let sampler = Sampler { is_parent_based, ratio };
            let ids = (0..1024_u128).map(|step| u128::MAX << 56 | step << 46 | ((1 << 46) - 1));
            ids.filter(|id| sampler.is_sampled(*id, parent)).count()
        };
        assert_eq!([0.0, 0.25, 1.0].map(|ratio| count(true, ratio, None)), [0, 256, 1024]);
        assert_eq!((count(true, 0.0, Some(true)), count(true, 1.0, Some(false))), (1024, 0));
        assert_eq!(count(false, 0.25, Some(true)), 256);
    }
}
