//! When a certificate is renewed, and when a failed order is retried.
//!
//! The jitter is a function of a seed, so that every control leader computes the same times.

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 1440 * MINUTE_MS;
/// Certificates that live no longer than this are renewed at half of their lifetime.
const SHORT_LIFETIME_MS: u64 = 10 * DAY_MS;
/// The delay after the first failure, the second, and so on.
const BACKOFF_MINUTES: [u64; 6] = [1, 5, 15, 60, 360, 1440];
/// Scaling stops here: Let's Encrypt allows five failed validations per name and hour.
const MIN_SCALED_BACKOFF_MS: u64 = 15 * MINUTE_MS;
/// The longest rate limits of public CAs last a week. A longer `Retry-After` is a mistake.
const MAX_RETRY_AFTER_MS: u64 = 8 * DAY_MS;

/// A certificate's validity or a CA's suggested renewal window, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    pub start_ms: u64,
    pub end_ms: u64,
}

impl Period {
    pub fn length_ms(self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }
}

/// The time at which to renew a certificate.
///
/// With a `window` from the CA (RFC 9773), it is a point in that window, but early enough to
/// leave a tenth of the lifetime for retries. Without one, it is two thirds of the lifetime, or
/// half of a short one, minus up to a thirtieth.
pub fn renewal_ms(validity: Period, window: Option<Period>, seed: u64) -> u64 {
    let lifetime = validity.length_ms();
    if let Some(window) = window.filter(|window| window.length_ms() > 0) {
        let suggested = window.start_ms + jitter(window.length_ms(), seed);
        return suggested.min(validity.end_ms - lifetime / 10);
    }
    let remaining = if lifetime <= SHORT_LIFETIME_MS { lifetime / 2 } else { lifetime / 3 };
    validity.end_ms - remaining - jitter(lifetime / 30, seed)
}

/// A failed order.
#[derive(Clone, Copy, Debug)]
pub struct FailedOrder {
    /// Consecutive failures, including this one.
    pub tries: u32,
    /// The validity of the certificate that the order was to replace.
    pub current: Option<Period>,
    /// The CA's `Retry-After`, or zero.
    pub retry_after_ms: u64,
}

/// The delay before the next attempt. It is at most a ninetieth of the current certificate's
/// lifetime and a quarter of its remaining time, plus jitter, unless the CA demands more.
pub fn retry_delay_ms(failed: FailedOrder, now_ms: u64, seed: u64) -> u64 {
    let step = (failed.tries.saturating_sub(1) as usize).min(BACKOFF_MINUTES.len() - 1);
    let limit = failed.current.map_or(u64::MAX, |current| {
        let remaining = current.end_ms.checked_sub(now_ms).unwrap_or(u64::MAX);
        (current.length_ms() / 90).min(remaining / 4).max(MIN_SCALED_BACKOFF_MS)
    });
    let backoff = (BACKOFF_MINUTES[step] * MINUTE_MS).min(limit);
    backoff.max(failed.retry_after_ms.min(MAX_RETRY_AFTER_MS)) + jitter(backoff / 5, seed)
}

/// A seed that differs between names, and between the times in `salt`.
pub fn seed(name: &str, salt: u64) -> u64 {
    name.bytes().fold(mix(salt), |seed, byte| mix(seed ^ u64::from(byte)))
}

/// A value in `0..range`, or zero for an empty range.
fn jitter(range: u64, seed: u64) -> u64 {
    ((u128::from(mix(seed)) * u128::from(range)) >> 64) as u64
}

/// One step of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests;
