// One app: its graphs, instances and releases.

import { restartButton, rollbackButton, scaleButton, setVariableButton, unsetVariableButton } from "../actions.js";
import { encoded } from "../api.js";
import { h } from "../dom.js";
import { FAILING_RATIO, errorRatio, failures, isOverloaded, unconsumedQueues } from "../faults.js";
import * as format from "../format.js";
import { graph, graphs, readHistory, seriesOf } from "../history.js";
import { incidentNotice, newestIncidents } from "../incidents.js";
import { link } from "../route.js";
import { can, session } from "../session.js";
import { read } from "../store.js";
import { ago, badge, choices, dots, empty, failureBadge, failureNotices, forbidden, heading, loaded, muted, periodPicker, section, stateBadge, stats, table } from "../ui.js";
import { logsTab } from "./logs.js";
import { routesTab } from "./routes.js";
import { runsTab } from "./runs.js";

export function appBadges(status, app) {
  if (!app.release) return [badge("not deployed", "warn")];
  const { healthy, want } = app.web;
  const health = () => {
    if (app.maintenance) return badge("maintenance", "warn");
    if (want > 0 && healthy === 0) return badge("down", "bad");
    if (app.stopped) return badge("no web instance", "bad");
    if (isOverloaded(app)) return badge("overloaded", "bad");
    if (errorRatio(app) >= FAILING_RATIO) return badge("failing", "bad");
    const found = failures(status, "app", app.name);
    if (found.length) return failureBadge(found);
    if (unconsumedQueues(status).some((it) => it.app === app.name)) return badge("jobs wait", "warn");
    return [app.web, ...(app.workers ?? [])].some((it) => it.healthy < it.want) ? badge("degraded", "warn") : badge("healthy", "good");
  };
  return [badge(`release ${app.release}`), health(), app.home && badge(`home ${app.home}`)];
}

export function trafficStats(app) {
  const { traffic } = app;
  return [
    ["Requests", format.rate(traffic && (traffic.requests * 1000) / traffic.window_ms)],
    ["Errors", format.percent(errorRatio(app)), errorRatio(app) >= FAILING_RATIO && "bad"],
    ["p95 latency", format.duration(traffic?.p95_us && traffic.p95_us / 1000)],
  ];
}

const byRelease = ({ release }) => (release ? `release ${release}` : "no release");
const byProcess = ({ process }) => process;

const GRAPHS = [
  { title: "Requests", lines: { requests: "all", client_errors: ["4xx", "series-3"], errors: ["5xx", "bad"] }, failures: true },
  { title: "Error rate", by: "release", lines: { error_ratio: byRelease }, failures: true },
  { title: "Latency", lines: { latency_p50: "p50", latency_p95: "p95", latency_p99: "p99" } },
  { title: "Queue time and service time", lines: { queue_time: ["queue", "warn"], service_time: "service" }, optional: true },
  { title: "Overload", lines: { rejected: ["rejected", "bad"], abandoned: ["abandoned", "warn"] }, optional: true },
  { title: "Instances", by: "process", lines: { instances: byProcess }, optional: true },
  { title: "Memory", by: "process", lines: { instance_memory: byProcess }, optional: true },
  { title: "CPU (cores)", by: "process", lines: { instance_cpu: byProcess }, optional: true },
  { title: "Database", lines: { db_reads: "reads", db_writes: "writes" }, optional: true },
  { title: "Waiting jobs", lines: { queue_depth: ({ queue }) => queue }, optional: true },
  { title: "Cache hit ratio", lines: { cache_hit_ratio: "hits" }, optional: true },
];

/** One graph for each query of the app's `[metrics]`. */
function ownMetrics(app) {
  const history = readHistory(["app_metric"], { app }).value;
  const series = seriesOf(history, "app_metric");
  const name = ({ app: _app, node: _node, metric, ...labels }) => Object.values(labels).join(", ") || metric;
  const titles = [...new Set(series.map((it) => it.labels.metric))];
  return titles.length > 0 && section("App metrics", h("div.graphs", titles.map((title) =>
    graph({ title, lines: { app_metric: name } }, history, series.filter((it) => it.labels.metric === title)))));
}

function graphsTab(app) {
  const summary = h("div.card", stats(...trafficStats(app), ["Web instances", dots(app.web)]));
  if (!can.inspect(app.name)) return [summary, forbidden("the metrics of this app")];
  const incidents = newestIncidents(readHistory(["errors"], { app: app.name }).value, 3);
  return [h("div.notices", incidents.map(incidentNotice)), summary, graphs(GRAPHS, { app: app.name }), ownMetrics(app.name)];
}

function processGroup(app, group, scaling) {
  const why = scaling?.find((it) => it.app === app.name && (it.process ?? null) === (group.name ?? null) && it.min < it.max);
  const instances = table(group.instances, (it) => it.id, {
    Instance: (it) => `#${it.id}`,
    State: (it) => [stateBadge(it.state), it.problem && h("pre.detail", it.problem)],
    Node: (it) => h("a", { href: link(["nodes", it.node]) }, it.node),
    "#Release": (it) => it.release,
    "#Memory": (it) => format.bytes(it.usage?.memory_bytes),
    "#CPU": (it) => format.percent(it.usage && it.usage.millicpus / 1000),
    "#Restarts": (it) => it.restarts,
  });
  return section(group.name ? `Worker ${group.name}` : "Web", [
    why && h("p.muted", `Autoscaled between ${why.min} and ${why.max}. ${why.sees} ${why.why}`),
    group.instances.length ? instances : empty("No instance is running."),
  ], h("div.row", dots(group), scaleButton(app.name, group)));
}

function instancesTab(app) {
  const scaling = session.method === "cookie" ? null : read("roles/worker/scaling").value;
  return [app.web, ...(app.workers ?? [])].map((group) => processGroup(app, group, scaling));
}

function releasesTab(app) {
  if (!can.inspect(app.name)) return forbidden("the releases of this app");
  const instances = [app.web, ...(app.workers ?? [])].flatMap((group) => group.instances);
  return loaded(read(encoded`roles/web/releases/${app.name}`), (releases) => table(releases, (it) => it.number, {
    Release: (it) => h("div.row", h("strong", it.number), it.is_current && badge("current", "good")),
    Created: (it) => ago(it.created_ms),
    Bundle: (it) => [h("code", it.digest.slice(0, 12)), muted(` ${format.bytes(it.bytes)}`)],
    "#Instances": (it) => instances.filter(({ release }) => release === it.number).length,
    Actions: can.operate(app.name) && ((it) => !it.is_current && rollbackButton(app.name, it.number)),
  }));
}

function variablesTab({ name: app }) {
  const list = (variables) => table(variables, (it) => it.name, {
    Name: (it) => h("code", it.name),
    Added: (it) => ago(it.set_at_ms),
    Actions: can.operate(app) && ((it) => [setVariableButton(app, it.name), " ", unsetVariableButton(app, it.name)]),
  });
  const resource = read(encoded`apps/${app}/env`);
  return section("Variables", [
    h("p.muted", "Values are never shown. These variables override those in rung.toml."),
    loaded(resource, (variables) => (variables.length ? list(variables) : empty("No variables are set."))),
  ], resource.value && setVariableButton(app, null, resource.value));
}

const TABS = {
  graphs: { title: "Graphs", render: graphsTab, hasPeriod: true },
  routes: { title: "Routes", render: routesTab, isPrivate: true },
  instances: { title: "Instances", render: instancesTab },
  releases: { title: "Releases", render: releasesTab },
  variables: { title: "Variables", render: variablesTab, isPrivate: true },
  logs: { title: "Logs", render: logsTab, hasPeriod: true, isPrivate: true },
  runs: { title: "Runs and cron jobs", render: runsTab, isPrivate: true },
};

export function appPage(status, name, selected = "graphs") {
  const parent = { label: "Apps", href: link(["apps"]) };
  const app = status.apps.find((it) => it.name === name);
  if (!app) return [heading(name, { parent }), empty("There is no such app.")];
  const tabs = Object.entries(TABS).filter(([, tab]) => !tab.isPrivate || can.readPrivate(name));
  const tab = tabs.find(([id]) => id === selected)?.[1];
  return [
    heading(name, { parent, badges: appBadges(status, app), subtitle: app.domain, controls: [tab?.hasPeriod && periodPicker(), app.release > 0 && restartButton(name)] }),
    // The graphs have a notice for each incident.
    failureNotices(failures(status, "app", name).filter((it) => it.check !== "errors")),
    choices("Sections", tabs.map(([id, { title }]) => [title, link(["apps", name, id]), id === selected]), "nav.tabs"),
    h("div.stack.wide", { key: selected }, tab ? tab.render(app) : empty("There is no such section, or your role may not open it.")),
  ];
}
