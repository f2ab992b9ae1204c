// Starts the dashboard, and renders the page that the URL selects.

import { renderDialog } from "./change.js";
import { h, patch } from "./dom.js";
import { loginPage } from "./login.js";
import { activityPage } from "./pages/activity.js";
import { alertsPage } from "./pages/alerts.js";
import { appsPage } from "./pages/apps.js";
import { backupsPage } from "./pages/backups.js";
import { bucketsPage } from "./pages/buckets.js";
import { cachesPage } from "./pages/caches.js";
import { capacityPage } from "./pages/capacity.js";
import { certificatesPage } from "./pages/certificates.js";
import { databasesPage } from "./pages/databases.js";
import { nodesPage } from "./pages/nodes.js";
import { overviewPage } from "./pages/overview.js";
import { queuesPage } from "./pages/queues.js";
import { route } from "./route.js";
import { can, resume, session } from "./session.js";
import { shell } from "./shell.js";
import { read, redraw, start } from "./store.js";
import { applyTheme, onSystemTheme } from "./theme.js";
import { empty, heading, loaded } from "./ui.js";

const CLOCK_MS = 5000;

const PAGES = [
  { name: "overview", title: "Overview", render: overviewPage },
  { name: "apps", title: "Apps", render: appsPage },
  { name: "nodes", title: "Nodes", render: nodesPage },
  { name: "capacity", title: "Capacity", render: capacityPage },
  { name: "databases", title: "Databases", render: databasesPage },
  { name: "queues", title: "Queues", render: queuesPage },
  { name: "caches", title: "Caches", render: cachesPage },
  { name: "buckets", title: "Buckets", render: bucketsPage },
  { name: "certificates", title: "Certificates", render: certificatesPage },
  { name: "backups", title: "Backups", render: backupsPage, isShown: () => can.readPrivate() },
  { name: "alerts", title: "Alerts", render: alertsPage, isShown: () => session.method !== "cookie", count: (status) => status?.alerts?.length },
  { name: "activity", title: "Activity", render: activityPage },
];

const root = document.getElementById("root");
let shownPath = null;

function dashboard() {
  const { path } = route();
  const pages = PAGES.filter((page) => page.isShown?.() ?? true);
  const page = pages.find(({ name }) => name === (path[0] ?? "overview"));
  const status = read("status", { everyMs: 2000 });
  const content = (value) => page?.render(value, ...path.slice(1)) ?? [heading("Not found"), empty("There is no such page, or your role may not open it.")];
  document.title = [path[1], page?.title, status.value?.cluster.name, "Rung"].filter(Boolean).join(" · ");
  // The shell reports a stale status.
  const body = status.value ? content(status.value) : loaded(status);
  return shell(status, pages, page, h("div.stack.wide", { key: path.slice(0, 2).join("/") }, body));
}

function render() {
  applyTheme();
  if (session.isStarting) return;
  patch(root, session.isOpen ? dashboard() : loginPage());
  renderDialog();
  const path = route().path.slice(0, 2).join("/");
  if (shownPath !== null && path !== shownPath) {
    scrollTo(0, 0);
    document.querySelector("h1")?.focus({ preventScroll: true });
  }
  if (path !== shownPath) document.querySelector(".menu [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  shownPath = path;
}

// A new link of `ctl dashboard` for the same port changes only the fragment.
addEventListener("hashchange", () => (location.hash.startsWith("#ticket=") ? location.reload() : redraw()));
addEventListener("resize", redraw);
onSystemTheme(redraw);
// Relative times advance, and a poll that hangs becomes visible, without any response.
setInterval(redraw, CLOCK_MS);
start(render);
await resume(redraw);
redraw();
