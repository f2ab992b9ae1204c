//! The rule `certificate-expiring`.

use std::cell::LazyCell;

use rung_control_plane::State;
use rung_control_plane::decisions::certificates::{covers, hosts, shown};

use super::{Breach, Verdict, Verdicts};
use crate::text::time;

pub(super) fn evaluate(state: &State, now_ms: u64, threshold_ms: u64) -> Verdicts {
    let hosts = LazyCell::new(|| hosts(state));
    let mut verdicts = Verdicts::new();
    for (domain, record) in &state.certificates {
        // A customer may leave at any time, which is no reason to wake an operator.
        let Some(issued) = record.issued.as_ref().filter(|_| !record.has_sealed_chain()) else {
            continue;
        };
        // Automatic renewal is due with a third of the lifetime left, however short that is.
        let lifetime_ms = issued.until_ms.saturating_sub(issued.from_ms);
        let limit_ms = if record.given { threshold_ms } else { threshold_ms.min(lifetime_ms / 4) };
        let serves = |host: &String| {
            covers(issued, host) && shown(host, state, now_ms).is_some_and(|it| it.0 == domain)
        };
        let until = time(issued.until_ms);
        let verdict = if issued.until_ms.saturating_sub(now_ms) > limit_ms {
            Verdict::Clear(format!("the certificate of {domain} is valid until {until}"))
        } else if !hosts.iter().any(serves) {
            Verdict::Clear(format!("the certificate of {domain} is no longer served"))
        } else {
            let verb = if issued.until_ms > now_ms { "expires" } else { "expired" };
            let mut summary = format!("the certificate of {domain} {verb} at {until}");
            summary.extend(record.trouble.iter().map(|it| format!("; renewal failed: {}", it.why)));
            Verdict::Breached(Breach { summary, ..Breach::default() })
        };
        verdicts.insert(domain.clone(), verdict);
    }
    verdicts
}
