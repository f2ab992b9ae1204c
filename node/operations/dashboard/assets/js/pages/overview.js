// The front page: what needs attention, the request flow, the data centers and the apps.

import { h } from "../dom.js";
import { failures, faults } from "../faults.js";
import { flow } from "../flow.js";
import * as format from "../format.js";
import { incidentNotice, newestIncidents } from "../incidents.js";
import { servingCount } from "../replicas.js";
import { link } from "../route.js";
import { dataCenters } from "../topology.js";
import { badge, findingNotice, heading, notice, prose, section } from "../ui.js";
import { alertLink } from "./alerts.js";
import { appCards, readTraffic } from "./apps.js";

const MAX_OF_A_KIND = 4;

function failureNotice(failure) {
  const { app, node, store, check } = failure;
  const page = check === "backlog" ? ["queues"] : store && store === app ? ["databases", store] : app ? ["apps", app] : node && ["nodes", node];
  return findingNotice(failure, page && h("a", { href: link(page) }, "Details"));
}

function problems(status) {
  const alerts = (status.alerts ?? []).filter((alert) => !alert.silenced);
  const incidents = newestIncidents(readTraffic()?.value, 2);
  const unreachable = status.nodes.filter((node) => ["down", "suspect"].includes(node.state));
  // An incident or an unreachable node has a more detailed notice than its alert.
  const isCovered = ({ rule, subject }) =>
    (rule === "error-rate" && incidents.some((it) => it.ongoing && it.app === subject)) ||
    (rule === "node-down" && unreachable.some((node) => node.name === subject));
  const hasNotice = ({ check, message }) => ["errors", "nodes"].includes(check) || alerts.some((alert) => message.startsWith(alert.summary));
  const failed = failures(status).filter((it) => !hasNotice(it));
  const notices = [
    !status.cluster.leader && notice("bad", [h("strong", "The cluster has no leader."), " Apps keep running, but changes are refused."]),
    unreachable.length > 0 && notice("bad", [h("strong", "Unreachable: "), unreachable.map((node) => `${node.name} (${node.state})`).join(", ")]),
    alerts.filter((alert) => !isCovered(alert)).slice(0, MAX_OF_A_KIND).map((alert) =>
      notice("bad", [h("strong", format.sentence(alert.summary)), ` (since ${format.time(alert.started_ms)})`], alertLink(alert))),
    failed.slice(0, MAX_OF_A_KIND).map(failureNotice),
    failed.length > MAX_OF_A_KIND && notice("bad", prose(`\`ctl doctor\` lists ${failed.length - MAX_OF_A_KIND} more.`)),
    incidents.map(incidentNotice),
  ];
  const isHealthy = status.cluster.leader && !failures(status).length && !unreachable.length && !alerts.length && !incidents.some((it) => it.ongoing) &&
    !faults(status).length && status.apps.every((app) => app.web.healthy > 0 || app.web.want === 0) && status.db.every((shard) => servingCount(shard) >= (shard.want || 1));
  return { notices, isHealthy };
}

function running(status) {
  return status.operations.filter((it) => it.state === "running").slice(0, MAX_OF_A_KIND).map(({ summary, steps }) => {
    const step = steps.findIndex(({ state }) => state === "running");
    return notice("info", [h("strong", summary), step >= 0 && `, step ${step + 1} of ${steps.length}: ${steps[step].name}`], h("a", { href: link(["activity"]) }, "Details"));
  });
}

function warnings(status) {
  const warnings = status.warnings.filter((warning) => failures(status).every((it) => it.message !== warning));
  if (warnings.length < 2) return warnings.map((warning) => notice("warn", prose(warning)));
  return notice("warn", h("details", h("summary", format.plural(warnings.length, "warning")), h("ul", warnings.map((it) => h("li", prose(it))))));
}

export function overviewPage(status) {
  const { notices, isHealthy } = problems(status);
  const nodes = status.nodes.filter((node) => node.state !== "left");
  const sizes = [[nodes.length, "node"], [new Set(nodes.map((node) => node.dc)).size, "data center"], [status.apps.length, "app"]];
  return [
    heading("Overview", {
      badges: isHealthy ? badge("healthy", "good") : badge("needs attention", "bad"),
      subtitle: sizes.map((size) => format.plural(...size)).join(" · "),
    }),
    h("div.notices", notices, running(status), warnings(status)),
    section("Request flow", flow(status)),
    section("Data centers", dataCenters(status)),
    section("Apps", appCards(status)),
  ];
}
