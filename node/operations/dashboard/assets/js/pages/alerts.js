// Firing and resolved alerts, their receivers, and the findings of `ctl doctor`.

import { h } from "../dom.js";
import * as format from "../format.js";
import { around } from "../incidents.js";
import { link } from "../route.js";
import { read } from "../store.js";
import { badge, empty, findingNotice, heading, loaded, muted, notice, prose, section, table } from "../ui.js";

const MAX_RESOLVED = 20;

function pageOf({ rule, subject, app }) {
  switch (rule) {
    case "error-rate": case "process-down": return ["apps", app ?? subject];
    case "cron-failed": return ["apps", app ?? subject.split("/")[0], "runs"];
    case "node-down": case "disk-filling": return ["nodes", subject];
    case "limit-reached": return ["nodes", subject.split("/")[0]];
    case "store-down": return app ? ["apps", app] : ["nodes"];
    case "backup-behind": return ["backups"];
    case "certificate-expiring": return ["certificates"];
    case "queue-growing": return ["queues"];
    default: return ["nodes"];
  }
}

/** A link to the page about an alert's subject, at the time of the alert. */
export function alertLink(alert) {
  const period = alert.resolved ? around(alert.started_ms - 120_000, alert.resolved.at_ms + 60_000) : {};
  return h("a", { href: link(pageOf(alert), period), "aria-label": `Details of ${alert.summary}` }, "Details");
}

function firing(alerts) {
  if (!alerts.length) return notice("good", "No alert is firing.");
  return h("div.notices", alerts.map((alert) => notice(alert.silenced ? "warn" : "bad",
    [h("strong", alert.summary), h("p", `${alert.rule}, since ${format.time(alert.started_ms)}`, alert.silenced && ", silenced")], alertLink(alert))));
}

function resolved(alerts) {
  return table(alerts.slice(0, MAX_RESOLVED), (alert) => alert.id, {
    Alert: (alert) => [alert.summary, h("div.muted", alert.rule)],
    Began: (alert) => format.time(alert.started_ms),
    "#Lasted": (alert) => format.duration(alert.resolved.at_ms - alert.started_ms),
    Actions: alertLink,
  });
}

function receivers(list) {
  if (!list.length) return empty(prose("Alerts are not sent anywhere. To add a webhook or a mail server, see `ctl alert --help`."));
  return table(list, (it) => it.name, {
    Receiver: (it) => h("strong", it.name),
    Type: (it) => [it.type, it.to && muted(` to ${it.to.join(", ")}`)],
    State: ({ failure }) => (failure ? [badge("failing", "bad"), ` since ${format.time(failure.since_ms)}: ${failure.error}`] : badge("ok", "good")),
    "#Pending": (it) => it.pending,
  });
}

function checks(findings) {
  const open = findings.filter((finding) => finding.severity !== "ok").sort((a, b) => Boolean(b.failing) - Boolean(a.failing));
  const passed = findings.length - open.length;
  return h("div.notices",
    open.map((finding) => findingNotice(finding)),
    passed > 0 && notice("good", `${format.plural(passed, "check")} passed.`));
}

export function alertsPage() {
  return [
    heading("Alerts"),
    loaded(read("roles/control/alerts"), (it) => {
      const past = it.alerts.filter((alert) => alert.resolved);
      return [
        firing(it.alerts.filter((alert) => !alert.resolved)),
        past.length > 0 && section("Resolved", resolved(past)),
        section("Receivers", receivers(it.receivers)),
      ];
    }),
    section("Checks", loaded(read("doctor", { everyMs: 30_000 }), checks)),
  ];
}
