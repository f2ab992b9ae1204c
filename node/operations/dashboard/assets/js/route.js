// The location in the URL's fragment: `#/apps/shop/logs?range=1h`.

import { queryString } from "./api.js";

const HOUR = 3_600_000;
export const RANGES = { "15m": HOUR / 4, "1h": HOUR, "6h": 6 * HOUR, "24h": 24 * HOUR, "7d": 168 * HOUR, "30d": 720 * HOUR };
const DEFAULT_RANGE = "1h";

export function route() {
  const url = new URL(location.hash.replace(/^#\/*/, "/").replaceAll("\\", "%5C"), location.origin);
  return { path: url.pathname.split("/").filter(Boolean).map(decode), query: Object.fromEntries(url.searchParams) };
}

function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** A link to a page. It keeps the selected period unless `query` replaces it. */
export function link(path, query = {}) {
  const { range, since, until } = route().query;
  return `#/${path.map(encodeURIComponent).join("/")}${queryString({ range, since, until, ...query })}`;
}

/** A link to the current page, with some parameters replaced. */
export function linkHere(changes) {
  const { path, query } = route();
  return link(path, { ...query, ...changes });
}

/** The parameters that select a fixed period. */
export const between = (since, until) => ({ range: null, since: Math.floor(since), until: Math.ceil(until) });

/** The selected period: `{ since, until }`, or `{ name, last }` for one that ends now. */
export function period() {
  const { range, since, until } = route().query;
  if (/^\d{1,14}$/.test(since) && /^\d{1,14}$/.test(until) && +since < +until) {
    return { since: +since, until: +until };
  }
  const name = Object.hasOwn(RANGES, range) ? range : DEFAULT_RANGE;
  return { name, last: RANGES[name] };
}
