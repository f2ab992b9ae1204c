// Periods in which an app failed, each with a link to the log lines of that time.

import { h } from "./dom.js";
import * as format from "./format.js";
import { between, link } from "./route.js";
import { can } from "./session.js";
import { notice } from "./ui.js";

/** The cause may be logged shortly before the first failed request is sampled. */
const MARGIN_MS = 15_000;

/** The parameters that select the period around a failure. One that lasts has no `to`. */
export function around(from, to) {
  // Rounded, so that the link does not change with every render.
  const soon = Math.ceil(Date.now() / 60_000 + 1) * 60_000;
  return between(from - MARGIN_MS, to ? to + MARGIN_MS : soon);
}

export function incidentNotice({ app, from_ms, to_ms, ongoing, releases, requests, errors }) {
  const when = ongoing ? `has been failing since ${format.time(from_ms)}` : `failed from ${format.time(from_ms)} to ${format.time(to_ms)}`;
  const period = around(from_ms, ongoing ? null : to_ms);
  return h("div.incident", { key: `${app} ${from_ms}` }, notice(ongoing ? "bad" : "warn",
    [h("strong", `${app} ${when}`), releases.length > 0 && ` in release ${releases.join(", ")}`,
      `: ${format.count(errors)} of ${format.plural(requests, "request")} got a 5xx response.`],
    can.readPrivate(app) && h("div.row",
      h("a", { href: link(["apps", app, "logs"], period) }, "Logs"),
      h("a", { href: link(["apps", app, "logs"], { ...period, source: "failed" }) }, "Failed requests"))));
}

export const newestIncidents = (history, max) => [...(history?.incidents ?? [])].sort((a, b) => b.to_ms - a.to_ms).slice(0, max);
