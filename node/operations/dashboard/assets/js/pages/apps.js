// The list of apps.

import { h } from "../dom.js";
import * as format from "../format.js";
import { readHistory, seriesOf, sparkline } from "../history.js";
import { link } from "../route.js";
import { can } from "../session.js";
import { dots, empty, heading, muted, prose, stats } from "../ui.js";
import { appBadges, appPage, trafficStats } from "./app.js";

/** The last hour of all apps, if the operator may read that. */
export const readTraffic = () => (can.inspect() ? readHistory(["requests", "errors"], { by: "app", last: 3_600_000 }) : null);

function appCard(status, app, history) {
  const values = (metric) => seriesOf(history, metric).find((series) => series.labels.app === app.name)?.values ?? [];
  const workers = format.sum(app.workers ?? [], (group) => group.healthy);
  return h("a.card.stack", { key: app.name, href: link(["apps", app.name]) },
    h("div", h("div.row", h("h3.grow", app.name), appBadges(status, app)), muted(app.domain ?? "no domain")),
    stats(...trafficStats(app)),
    sparkline(values("requests"), values("errors")),
    h("div.row.spread", (app.web.want > 0 || !app.workers) && dots(app.web), app.workers && muted(format.plural(workers, "worker"))));
}

export function appCards(status) {
  if (!status.apps.length) return empty(prose("There are no apps yet. Deploy one with `ctl deploy`."));
  const history = readTraffic()?.value;
  return h("div.cards", status.apps.map((app) => appCard(status, app, history)));
}

export function appsPage(status, name, tab) {
  if (name) return appPage(status, name, tab);
  return [heading("Apps", { subtitle: "The numbers cover the last minute, and the graphs the last hour." }), appCards(status)];
}
