// The components that all pages share. A tone is `good`, `warn`, `bad`, `info` or none.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { RANGES, linkHere, period } from "./route.js";

const TONES = {
  good: ["alive", "healthy", "serving", "done"],
  warn: ["suspect", "starting", "catching-up", "rolled-back", "draining"],
  bad: ["down", "failed", "broken", "unfit"],
  info: ["running"],
};

export const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state));
export const badge = (text, tone) => h("span.badge", { class: tone }, text);
export const stateBadge = (state) => badge(state.replaceAll("-", " "), toneOf(state));
export const muted = (...content) => h("span.muted", content);
export const empty = (...content) => h("p.empty", content);
export const button = (label, onclick, name) => h("button.button", { type: "button", onclick, "aria-label": name }, label);
export const ago = (at) => (at ? h("time", { title: new Date(at).toString() }, format.relative(at)) : "–");

/** Text from the cluster, in which backticks mark commands. */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

export function heading(title, { parent, badges, controls, subtitle } = {}) {
  return h("header.page-head",
    h("div.titles",
      parent && h("a.parent", { href: parent.href }, parent.label),
      h("div.row", h("h1", { tabindex: -1 }, title), badges),
      subtitle && h("p.muted", subtitle)),
    h("div.row", controls));
}

export function section(title, content, controls) {
  return h("section.section", { key: title }, h("div.row.spread", h("h2", title), controls), content);
}

export function notice(tone, content, action) {
  return h("div.notice", { class: tone }, icon(tone), h("div.grow", content), action);
}

/** A finding of `ctl doctor`, with its remedy. */
export function findingNotice({ failing, severity, message, next }, action) {
  return notice(failing || severity === "problem" ? "bad" : "warn", [h("p.lines", prose(format.sentence(message))), next && h("p.muted", "Next: ", prose(next))], action);
}

export const failureNotices = (failures) => failures.length > 0 && h("div.notices", failures.map((it) => findingNotice(it)));
export const failureBadge = (failures) => failures.length > 0 && badge(failures.some((it) => it.check === "sessions") ? "blocked" : "unhealthy", "bad");

export function failureText({ what, why, next }) {
  return [h("strong", format.sentence(what)), why && h("p.lines", prose(why)), next && h("p", "Next: ", prose(next))];
}

/** Renders a resource's value. A value that could not be refreshed is marked as stale. */
export function loaded(resource, render) {
  const { value, failure, at } = resource;
  if (value === undefined) {
    return failure ? notice("warn", failureText(failure)) : h("div.loading", { role: "status", "aria-label": "Loading" });
  }
  return [failure && notice("warn", `Stale since ${format.time(at)}: ${failure.what}.`), render(value)];
}

/** `columns` maps each heading to a function of the row. A heading that starts with `#` is numeric. */
export function table(rows, key, columns) {
  const cells = Object.entries(columns).filter(([, cell]) => cell);
  const label = (name) => name.replace(/^#/, "");
  const align = (name) => (name.startsWith("#") || name === "Actions" ? "end" : null);
  return h("div.card.flush", h("table",
    h("thead", h("tr", cells.map(([name]) => h("th", { scope: "col", class: align(name) }, label(name))))),
    h("tbody", rows.map((row) => h("tr", { key: key(row) },
      cells.map(([name, cell]) => h("td", { class: align(name), "data-label": label(name) }, h("div", cell(row)))))))));
}

export function stats(...items) {
  return h("dl.stats", items.filter(Boolean).map(([label, value, tone]) => h("div", h("dt", label), h("dd", { class: tone }, value))));
}

export function meter(label, ratio, text = format.percent(ratio), { warns = true } = {}) {
  const tone = warns && ratio >= 0.8 ? (ratio >= 0.9 ? "bad" : "warn") : null;
  const width = `${Math.min(1, ratio || 0) * 100}%`;
  return h("div.meter", h("span.muted", label), h("span.value", text), h("span.track", h("span", { class: tone, style: { width } })));
}

/** One dot for each process, and a hollow one for each that is missing. */
export function dots({ instances, want, healthy }) {
  const MAX_DOTS = 24;
  const tones = instances.map((instance) => toneOf(instance.state) ?? "");
  while (tones.length < Math.min(want, MAX_DOTS)) tones.push("hollow");
  return h("span.dots", tones.slice(0, MAX_DOTS).map((tone) => h("span.dot", { class: tone })), muted(`${healthy} of ${want}`));
}

/** Links of which one is current: `[label, href, isCurrent]`. */
export function choices(name, options, selector = "nav.segments") {
  return h(selector, { "aria-label": name }, options.map(([label, href, isCurrent]) => h("a", { key: label, href, "aria-current": isCurrent && "true" }, label)));
}

export function periodPicker() {
  const { name, since, until } = period();
  const options = Object.keys(RANGES).map((range) => [range, linkHere({ range, since: null, until: null }), range === name]);
  return [since != null && badge(`${format.time(since)} to ${format.time(until)}`, "info"), choices("Period", options)];
}

export const forbidden = (what) => empty(`Your role does not permit reading ${what}.`);
