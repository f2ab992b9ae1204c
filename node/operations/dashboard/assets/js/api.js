// Requests to the admin API.

const TIMEOUT_MS = { GET: 20_000, POST: 50_000 };
// The operator port binds a connection to its first token, and closes it if another one arrives.
const OTHER_TOKEN = "a connection can use only one token";
const MAX_STALE_CONNECTIONS = 8;

/** A refusal of the API, or a request without a response. */
export class Failure extends Error {
  constructor({ code, what, why, next }, status = 0) {
    super(what);
    Object.assign(this, { code, what, why, next, status });
  }
}

let bearer = null;

export function setBearer(secret) {
  bearer = secret;
}

/** Encodes the values in a template literal, for a path or a query. */
export function encoded(strings, ...values) {
  return String.raw(strings, ...values.map(encodeURIComponent));
}

/** A query string of the parameters that have a value. The API does not read `+` as a space. */
export function queryString(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value != null && value !== "");
  return given.length ? "?" + given.map(([name, value]) => encoded`${name}=${value}`).join("&") : "";
}

/** Returns the body of a successful response, or throws a `Failure`. */
export async function request(method, url, { body, secret = bearer } = {}) {
  for (let attempt = 0; ; attempt++) {
    const [response, text] = await exchange(method, url, body, secret);
    if (response.ok) return text;
    const failure = parseFailure(text, response.status);
    if (failure.what !== OTHER_TOKEN || attempt === MAX_STALE_CONNECTIONS) throw failure;
  }
}

async function exchange(method, url, body, secret) {
  const headers = secret ? { authorization: `Bearer ${secret}` } : {};
  if (body) headers["content-type"] = "application/json";
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS[method]);
    const response = await fetch(url, { method, headers, signal, body: JSON.stringify(body) });
    return [response, await response.text()];
  } catch {
    throw new Failure({ code: "no-response", what: "the node does not respond" });
  }
}

function parseFailure(text, status) {
  try {
    return new Failure(JSON.parse(text), status);
  } catch {
    return new Failure({ code: "internal", what: `the node responded with status ${status}` }, status);
  }
}

export const get = async (path) => JSON.parse(await request("GET", `/api/v1/${path}`));

/** For responses of newline-delimited JSON. */
export async function getLines(path) {
  const lines = (await request("GET", `/api/v1/${path}`)).split("\n");
  return lines.filter(Boolean).map((line) => JSON.parse(line));
}

export const post = async (path, body) => JSON.parse(await request("POST", `/api/v1/${path}`, { body }));
