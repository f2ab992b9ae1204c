//! What the cache did, as `/metrics` tells it.

use rung_admin::prometheus::{counter, gauge};
use rung_cdn::Counts;

pub fn render(counts: &Counts, out: &mut String) {
    counter(out, "rung_cdn_requests_total", "Cache lookups, by result.")
        .count(&[("result", "hit")], counts.hits - counts.stale.min(counts.hits))
        .count(&[("result", "stale")], counts.stale)
        .count(&[("result", "miss")], counts.misses)
        .count(&[("result", "pass")], counts.passed);
    counter(out, "rung_cdn_waits_total", "Waits for a response that another request was fetching.")
        .count(&[], counts.waited);
    counter(out, "rung_cdn_bytes_total", "Response body bytes, by source.")
        .count(&[("from", "cache")], counts.saved_bytes)
        .count(&[("from", "app")], counts.fetched_bytes);
    gauge(out, "rung_cdn_stored_bytes", "Memory used by cached responses.")
        .count(&[], counts.stored_bytes);
    gauge(out, "rung_cdn_stored", "URLs in the cache.").count(&[], counts.stored);
    counter(out, "rung_cdn_disk_hits_total", "Hits that were served from the disk tier.")
        .count(&[], counts.disk_hits);
    counter(out, "rung_cdn_disk_errors_total", "Cache files that were damaged or not writable.")
        .count(&[], counts.disk_errors);
    gauge(out, "rung_cdn_disk_stored", "Responses on disk.").count(&[], counts.disk_stored);
    gauge(out, "rung_cdn_disk_bytes", "Disk space used by cached responses.")
        .count(&[], counts.disk_bytes);
    gauge(out, "rung_cdn_disk_limit_bytes", "Current disk space limit for cached responses.")
        .count(&[], counts.disk_limit_bytes);
}
