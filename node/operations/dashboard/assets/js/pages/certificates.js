// The TLS certificates of the apps' domains.

import { h } from "../dom.js";
import * as format from "../format.js";
import { read } from "../store.js";
import { ago, badge, empty, heading, loaded, meter, muted, notice, prose } from "../ui.js";

const DAY_MS = 86_400_000;
const TYPICAL_LIFETIME_MS = 90 * DAY_MS;
const SOURCES = { automatic: "Renewed automatically", added: "Added with `ctl cert add`", file: "From a file on the node", "self-signed": "Browsers do not trust it" };

function state({ source, until_ms }) {
  if (source === "self-signed") return badge("self-signed", "warn");
  if (!until_ms) return badge("pending", "info");
  if (until_ms < Date.now()) return badge("expired", "bad");
  return until_ms < Date.now() + 14 * DAY_MS ? badge("expires soon", "warn") : badge("valid", "good");
}

function certificateCard(certificate) {
  const { domain, source, until_ms, problem, next_ms } = certificate;
  const left = Math.max(0, until_ms - Date.now());
  return h("div.card.stack", { key: domain },
    h("div", h("div.row", h("h3.grow", domain), state(certificate)), muted(prose(SOURCES[source] ?? source))),
    until_ms && meter(`Valid until ${new Date(until_ms).toLocaleDateString("en", { dateStyle: "medium" })}`,
      left / TYPICAL_LIFETIME_MS, left > 0 && `${format.duration(left)} left`, { warns: false }),
    problem && notice("warn", prose(problem)),
    next_ms && muted("Next request to the CA: ", ago(next_ms)));
}

export function certificatesPage() {
  return [heading("Certificates"), loaded(read("roles/lb/certificates", { everyMs: 15_000 }), ({ authority, domains }) => [
    h("p.muted", authority ? `Certificates are ordered from ${authority.directory}.` : prose("Automatic certificates are off. Turn them on with `ctl cert auto`.")),
    domains.length ? h("div.cards", domains.map(certificateCard)) : empty("No app has a domain."),
  ])];
}
