// An app's output and its access log.

import { queryString } from "../api.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { between, linkHere, period, route } from "../route.js";
import { read } from "../store.js";
import { choices, empty, loaded, muted, notice } from "../ui.js";

const MAX_LINES = 500;
const SOURCES = {
  output: { title: "Output", parameters: {} },
  requests: { title: "Requests", parameters: { requests: true } },
  failed: { title: "Failed requests", parameters: { requests: true, status: "5xx" } },
};
const TERMINAL_COLORS = /\x1b\[[0-9;]*m/g;

function search(event) {
  event.preventDefault();
  location.hash = linkHere({ grep: new FormData(event.target).get("grep") });
}

function logLine({ at_ms, node, instance, line, request }) {
  return h("div.log-line", { key: `${at_ms} ${node} ${instance} ${line}`, class: request?.status >= 500 && "bad" },
    h("time", { title: new Date(at_ms).toISOString() }, format.time(at_ms)),
    h("span.origin", instance == null ? node : request ? `#${instance} via ${node}` : `${node} #${instance}`),
    h("span.text", line.replace(TERMINAL_COLORS, "")));
}

function results(records, { since, last }, isLive) {
  const lines = records.filter((record) => record.type === "line");
  const start = since ?? Date.now() - last;
  const earlier = lines.length === MAX_LINES && h("a", { href: linkHere(between(start, lines[0].at_ms + 1)) }, "Show earlier lines");
  const gaps = records.filter(({ type, reason }) => type === "gap" && !(earlier && reason === "limit"));
  return [
    h("div.notices", gaps.map((gap) => notice("warn", gap.message))),
    lines.length
      ? h("div.card.log", { tabindex: 0, role: "region", "aria-label": "Log lines" }, h("div", lines.map(logLine)))
      : empty("No lines match in this period."),
    h("div.row.spread", muted(earlier ? `The newest ${MAX_LINES} lines` : format.plural(lines.length, "line"), isLive && ", updated every few seconds"), earlier),
  ];
}

export function logsTab(app) {
  const { grep, source: given } = route().query;
  const source = Object.hasOwn(SOURCES, given) ? given : "output";
  const selected = period();
  const { name, since, until } = selected;
  const isLive = !until || until > Date.now() - 10_000;
  const parameters = { app: app.name, since: since ?? name, until, grep, ignore_case: grep && true, lines: MAX_LINES };
  // A search may have to read all logs of the period, so it is repeated less often.
  const everyMs = isLive ? (grep || source === "failed" ? 10_000 : 3000) : Infinity;
  const resource = read(`logs/search${queryString({ ...parameters, ...SOURCES[source].parameters })}`, { lines: true, everyMs });
  const pause = linkHere(between(Date.now() - selected.last, Date.now()));
  return [
    h("div.row",
      choices("Source", Object.entries(SOURCES).map(([id, { title }]) => [title, linkHere({ source: id }), id === source])),
      h("form.row.search", { role: "search", onsubmit: search },
        h("input.grow", { type: "search", name: "grep", value: grep, placeholder: "Regular expression", "aria-label": "Search the logs" }),
        h("button.button", "Search")),
      !until && h("a.button", { href: pause }, "Pause")),
    loaded(resource, (records) => results(records, selected, isLive)),
  ];
}
