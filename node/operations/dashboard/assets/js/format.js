// Numbers and times as text. A missing value is a dash, never 0.

const MISSING = "–";
const orMissing = (format) => (value) => (value == null ? MISSING : format(value));
const significant = (value) => String(Number(value.toPrecision(Math.abs(value) < 1 ? 2 : 3)));

function scaled(value, units, base = 1000) {
  let unit = 0;
  for (; Math.abs(value) >= 999.5 && unit < units.length - 1; unit++) value /= base;
  return significant(value) + units[unit];
}

export const number = orMissing((value) => scaled(value, ["", "k", "M", "G", "T"]));
export const count = orMissing((value) => value.toLocaleString("en"));
export const bytes = orMissing((value) => scaled(value, [" B", " kB", " MB", " GB", " TB"], 1024));
export const rate = orMissing((value) => `${number(value)}/s`);
export const percent = orMissing((value) => {
  if (value > 0 && value < 0.001) return "<0.1%";
  return `${Number((value * 100).toFixed(value < 0.1 || value > 0.99 ? 1 : 0))}%`;
});

export const duration = orMissing((ms) => {
  if (ms < 999.5) return `${significant(ms)} ms`;
  if (ms < 10_000) return `${Number((ms / 1000).toFixed(1))} s`;
  if (ms < 90_000) return `${Math.round(ms / 1000)} s`;
  if (ms < 90 * 60_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 48 * 3_600_000) return `${Math.round(ms / 3_600_000)} h`;
  return `${Math.round(ms / 86_400_000)} days`;
});

/** By the units of the history API. */
export const byUnit = {
  per_second: rate,
  ratio: percent,
  seconds: orMissing((value) => duration(value * 1000)),
  bytes,
  bytes_per_second: orMissing((value) => `${bytes(value)}/s`),
  cpus: number,
  count: number,
  number,
};

export function relative(at) {
  const ms = at - Date.now();
  if (Math.abs(ms) < 10_000) return ms > 2000 ? "in a moment" : "just now";
  return ms > 0 ? `in ${duration(ms)}` : `${duration(-ms)} ago`;
}

const clockFormat = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const dayFormat = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });
export const clock = (at) => clockFormat.format(at);
export const day = (at) => dayFormat.format(at);

/** The local time, with the day unless that is today. */
export function time(at) {
  const isToday = new Date(at).toDateString() === new Date().toDateString();
  return isToday ? clock(at) : `${day(at)}, ${clock(at)}`;
}

export const plural = (amount, noun) => `${count(amount)} ${noun}${amount === 1 ? "" : "s"}`;
export const sentence = (text) => text.replace(/^(the|a|an|this|there|it|no|nothing|too) /, (it) => it[0].toUpperCase() + it.slice(1));
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
