//! The part of a bucket that one trial restore verifies. Each trial continues after the previous.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesOrdered};
use futures_util::{StreamExt, TryStreamExt};
use rung_backup::Coverage;
use rung_proto::Failure;

use super::restore::PARALLEL_OBJECTS;

/// A slice ends at the first limit that it reaches.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    objects: u64,
    bytes: u64,
    time: Duration,
}

impl Limits {
    pub fn of(coverage: Coverage) -> Self {
        match coverage {
            Coverage::Complete => Self { objects: u64::MAX, bytes: u64::MAX, time: Duration::MAX },
            Coverage::Sample => {
                Self { objects: 100_000, bytes: 16 << 30, time: Duration::from_secs(1200) }
            }
        }
    }
}

/// The verification of one object, which begins when it is polled.
pub(super) struct Check<'a> {
    pub key: String,
    pub size: u64,
    pub is_intact: BoxFuture<'a, Result<bool, Failure>>,
}

/// Runs checks in order until a limit.
///
/// `cursor` advances to the key after which the next slice begins. It stays before a damaged
/// object, so that no trial succeeds until that is repaired.
pub(super) async fn verify<'a>(
    mut checks: BoxStream<'a, Result<Check<'a>, Failure>>,
    mut limits: Limits,
    cursor: &mut String,
) -> Result<Coverage, Failure> {
    let mut timeout = pin!(tokio::time::sleep(limits.time));
    let (mut next, mut running) = (checks.try_next().await?, FuturesOrdered::new());
    let (mut all_intact, mut has_result) = (true, false);
    loop {
        while running.len() < PARALLEL_OBJECTS
            && limits.objects > 0
            && limits.bytes > 0
            && let Some(Check { key, size, is_intact }) = next.take()
        {
            (limits.objects, limits.bytes) =
                (limits.objects - 1, limits.bytes.saturating_sub(size));
            running.push_back(async move { (key, is_intact.await) });
            next = checks.try_next().await?;
        }
        let result = tokio::select! {
            result = running.next() => result,
            // A trial that has verified nothing must not succeed.
            () = &mut timeout, if has_result => return Ok(Coverage::Sample),
        };
        let Some((key, is_intact)) = result else {
            return Ok(if next.is_none() { Coverage::Complete } else { Coverage::Sample });
        };
        (all_intact, has_result) = (is_intact? && all_intact, true);
        if all_intact {
            *cursor = key;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures_util::stream;

    use super::*;

    /// Each character is an object of 10 bytes: `!` is damaged, and `~` never arrives. Returns the
    /// coverage, the checked objects and the cursor.
    async fn run(keys: &str, limits: Limits) -> String {
        let (checked, mut cursor) = (&Mutex::new(String::new()), String::new());
        let check = |key| async move {
            if key == '~' {
                std::future::pending::<()>().await;
            }
            checked.lock().unwrap().push(key);
            Ok(key != '!')
        };
        let check =
            |key: char| Ok(Check { key: key.into(), size: 10, is_intact: Box::pin(check(key)) });
        let checks = stream::iter(keys.chars().map(check)).boxed();
        let coverage = verify(checks, limits, &mut cursor).await.unwrap();
        format!("{coverage:?} {} {cursor}", checked.lock().unwrap())
    }

    #[tokio::test]
    async fn a_slice_ends_at_any_limit_and_the_next_one_repeats_damage() {
        let all = Limits::of(Coverage::Complete);
        assert_eq!(run("abcde", all).await, "Complete abcde e");
        assert_eq!(run("abcde", Limits { objects: 5, ..all }).await, "Complete abcde e");
        assert_eq!(run("abcde", Limits { objects: 3, ..all }).await, "Sample abc c");
        assert_eq!(run("abcde", Limits { bytes: 15, ..all }).await, "Sample ab b");
        assert_eq!(run("a~", Limits { time: Duration::ZERO, ..all }).await, "Sample a a");
        assert_eq!(run("ab!de", all).await, "Complete ab!de b");
    }
}
