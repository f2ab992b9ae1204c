// The routes and clients of an app's newest requests.

import { queryString } from "../api.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { linkHere, route } from "../route.js";
import { read } from "../store.js";
import { choices, empty, loaded, notice, section, table } from "../ui.js";

const ORDERS = { time: "Total time", p95: "p95", errors: "Errors" };
const duration = (us) => format.duration(us / 1000);

export function routesTab({ name: app, blocked = [] }) {
  const sort = Object.keys(ORDERS).find((it) => it === route().query.sort) ?? "time";
  const picker = choices("Ranking", Object.entries(ORDERS).map(([id, label]) => [label, linkHere({ sort: id }), id === sort]));
  return loaded(read(`routes${queryString({ app, sort })}`, { everyMs: 10_000 }), (top) => [
    (top.warnings ?? []).map((warning) => notice("warn", warning)),
    top.requests === 0 ? empty("No requests in the last 5 minutes.") : [
      section("Routes", [
        h("p.muted", `${top.requests} requests from ${format.time(top.from_ms)} to ${format.time(top.to_ms)}.`),
        table(top.routes, (it) => `${it.method} ${it.route}`, {
          Route: (it) => h("code", `${it.method} ${it.route}`),
          "#Requests": (it) => it.requests,
          "#Total time": (it) => duration(it.total_us),
          "#p95": (it) => duration(it.p95_us),
          "#Queue time": (it) => duration(it.queue_us),
          "#Errors": (it) => it.errors,
        }),
      ], picker),
      section("Busiest clients", table(top.clients, (it) => it.address, {
        Address: (it) => h("code", it.address),
        "#Requests": (it) => it.requests,
        "#Total time": (it) => duration(it.total_us),
        "User agent": (it) => it.user_agent,
      })),
    ],
    blocked.length > 0 && section("Blocked", h("p", h("code", blocked.join(" ")))),
  ]);
}
