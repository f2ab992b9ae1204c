// Operations and events.

import { h } from "../dom.js";
import * as format from "../format.js";
import { operationRow, progress } from "../operations.js";
import { linkHere, route } from "../route.js";
import { read } from "../store.js";
import { badge, empty, heading, loaded, muted, prose, section } from "../ui.js";

const FEW_OPERATIONS = 5;
const FEW_EVENTS = 40;
const EVENT_TONES = { "node-down": "bad", "alert-firing": "bad", "node-up": "good", "alert-resolved": "good", release: "info" };

/** The newest items, or all of them if the parameter `all` names this list. */
function newest(name, items, few, render) {
  if (!items.length) return empty(`There are no ${name} yet.`);
  const showsAll = route().query.all === name;
  return [
    h("div.card.flush", [...items].reverse().slice(0, showsAll ? undefined : few).map(render)),
    items.length > few && h("p", h("a", { href: linkHere({ all: showsAll ? null : name }) }, showsAll ? "Show fewer" : `Show all ${items.length} ${name}`)),
  ];
}

function eventRow({ index, at_ms, kind, message }) {
  const tone = EVENT_TONES[kind] ?? (kind.endsWith("-failed") && "bad");
  return h("div.entry.event", { key: index }, muted(format.time(at_ms)), h("span", badge(kind, tone)), h("span.lines", prose(message)));
}

export function activityPage(status) {
  const running = status.operations.filter((it) => it.state === "running");
  return [
    heading("Activity"),
    running.length > 0 && section("Running", h("div.cards", running.map((it) => h("div.card.stack", { key: it.id }, progress(it))))),
    section("Finished operations", loaded(read("operations"), (all) =>
      newest("operations", all.filter((it) => it.state !== "running"), FEW_OPERATIONS, operationRow))),
    section("Events", loaded(read("events", { lines: true }), (events) =>
      newest("events", events.filter((it) => !it.kind.startsWith("operation-")), FEW_EVENTS, eventRow))),
  ];
}
