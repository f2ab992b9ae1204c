//! One request, as all stages see it.

pub(crate) mod recording;
pub(crate) mod rollout;
pub(crate) mod trusted_proxy;
