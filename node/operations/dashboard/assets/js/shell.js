// The frame around every page: navigation, the operator, and whether the data is current.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { link } from "./route.js";
import { session, signOut } from "./session.js";
import { redraw } from "./store.js";
import { switchTheme } from "./theme.js";
import { notice } from "./ui.js";

const STALE_AFTER_MS = 10_000;

/** Whether polls of the status fail, or one hangs. */
export function isStale({ at, failure, isLoading }) {
  return at !== undefined && Boolean(failure || (isLoading && Date.now() - at > STALE_AFTER_MS));
}

function staleNotice({ value, at, failure }) {
  const cause = session.method === "ticket" && failure?.code === "no-response"
    ? "ctl dashboard is no longer running."
    : `${value.cluster.answered_by} is unreachable${failure?.status ? `: ${failure.what}` : ""}.`;
  return notice("bad", [h("strong", cause), ` This page shows the state at ${format.time(at)}. Retrying…`]);
}

function tool(name, label, action) {
  const onclick = () => {
    action();
    redraw();
  };
  return h("button.tool", { key: name, type: "button", title: label, "aria-label": label, onclick }, icon(name));
}

function account() {
  const { operator, method } = session;
  return h("div.account",
    h("div.grow", h("strong", operator ? operator.name || "local user" : "Read-only"), h("div.muted", operator?.grant.role ?? "without logs")),
    tool("theme", "Switch between light and dark", switchTheme),
    method === "token" && tool("leave", "Sign out", signOut));
}

function skipToContent(event) {
  event.preventDefault();
  document.querySelector("h1")?.focus();
}

export function shell(status, pages, current, content) {
  const cluster = status.value?.cluster;
  const stale = isStale(status);
  return h("div.shell",
    h("a.skip", { href: "#/", onclick: skipToContent }, "Skip to content"),
    h("aside.sidebar",
      h("a.brand", { href: link([]) }, h("img", { src: "/assets/icon.svg", alt: "", width: 30, height: 30 }),
        h("div.grow", h("strong", cluster?.name ?? "Rung"),
          cluster && h("div.muted", h("span.dot", { class: stale ? "bad" : "good" }), stale ? " Stale" : ` Live from ${cluster.answered_by}`))),
      h("nav.menu", { "aria-label": "Pages" }, pages.map((page) =>
        h("a", { key: page.name, href: link(page.name === "overview" ? [] : [page.name]), "aria-current": page === current && "page" },
          icon(page.name), page.title, page.count?.(status.value) > 0 && h("span.count", page.count(status.value))))),
      account()),
    h("main.main",
      h("div.offline", { role: "alert" }, stale && staleNotice(status)),
      h("div.page", { class: stale && "stale" }, content)));
}
