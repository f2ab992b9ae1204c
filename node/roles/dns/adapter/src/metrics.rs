//! What the name server did, as `/metrics` tells it.

use rung_admin::prometheus::counter;
use rung_dns::DnsMetrics;

pub fn render(metrics: &DnsMetrics, out: &mut String) {
    counter(out, "rung_dns_queries_total", "Queries.")
        .count(&[("transport", "udp")], metrics.udp_queries)
        .count(&[("transport", "tcp")], metrics.tcp_queries);
    let answers = &metrics.answers;
    counter(out, "rung_dns_answers_total", "Responses by response code.")
        .count(&[("rcode", "NOERROR")], answers.no_error)
        .count(&[("rcode", "FORMERR")], answers.format_error)
        .count(&[("rcode", "SERVFAIL")], answers.server_failure)
        .count(&[("rcode", "NXDOMAIN")], answers.name_error)
        .count(&[("rcode", "NOTIMP")], answers.not_implemented)
        .count(&[("rcode", "REFUSED")], answers.refused)
        .count(&[("rcode", "other")], answers.other);
    counter(out, "rung_dns_rate_limited_total", "Responses dropped or truncated by rate limiting.")
        .count(&[("action", "dropped")], metrics.rate_dropped)
        .count(&[("action", "slipped")], metrics.rate_slipped);
}
