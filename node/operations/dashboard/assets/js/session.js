// Who is signed in, and what they may do. The node checks every request; `can` only hides what it
// would refuse.
//
// A secret is never stored in a cookie: browsers send cookies to every port of a host, including
// those of the apps, and attach them to requests that other sites cause.

import { Failure, request, setBearer } from "./api.js";

const KEY = "rung-secret";
const TOKEN_FORMAT = /^[\w.-]+$/;
const OTHER_TAB_TIMEOUT_MS = 150;
const tabs = new BroadcastChannel("rung-session");

export const session = {
  /** `token` on the operator port, `ticket` for `ctl dashboard`, `cookie` on the read-only port. */
  method: null,
  isStarting: true,
  isOpen: false,
  operator: null,
  /** Why the session is not open, if that needs an explanation. */
  failure: null,
};

const role = () => session.operator?.grant.role;
const deploys = (app) => role() === "deployer" && session.operator.grant.apps.includes(app);

export const can = {
  /** Metrics and details of an app, or of the whole cluster. */
  inspect: (app) => role() !== "deployer" || deploys(app),
  /** Logs, and other data that the read-only port does not serve. */
  readPrivate: (app) => session.method !== "cookie" && can.inspect(app),
  operate: (app) => role() === "admin" || deploys(app),
  administer: () => role() === "admin",
};

// A token outlives the page, so it is forgotten with the last tab. The secret of `ctl dashboard`
// is useless once that command exits.
const storage = () => (session.method === "token" ? sessionStorage : localStorage);

/** Opens the session with the link's ticket or a stored secret, if there is one. */
export async function resume(onSignOut) {
  tabs.addEventListener("message", ({ data }) => {
    const token = sessionStorage.getItem(KEY);
    if (data === "request" && token) tabs.postMessage({ token });
    if (data === "sign-out") {
      close();
      onSignOut();
    }
  });
  try {
    session.method = JSON.parse(await request("GET", "/login-method"));
    session.isOpen = session.method === "cookie";
    const secret = session.isOpen ? null : await findSecret();
    if (secret) await signIn(secret);
  } catch (failure) {
    session.failure = failure;
  }
  session.isStarting = false;
}

async function findSecret() {
  const stored = storage().getItem(KEY);
  if (session.method === "token") return stored ?? tokenOfOtherTab();
  const ticket = location.hash.match(/^#ticket=([\w-]+)$/)?.[1];
  if (!ticket) return stored;
  history.replaceState(null, "", "#/");
  try {
    const secret = JSON.parse(await request("POST", "/session", { secret: ticket }));
    storage().setItem(KEY, secret);
    return secret;
  } catch (failure) {
    if (stored) return stored;
    throw failure;
  }
}

function tokenOfOtherTab() {
  return new Promise((resolve) => {
    tabs.addEventListener("message", ({ data }) => data.token && resolve(data.token));
    tabs.postMessage("request");
    setTimeout(resolve, OTHER_TAB_TIMEOUT_MS, null);
  });
}

export async function signIn(secret) {
  try {
    if (!TOKEN_FORMAT.test(secret)) {
      throw new Failure({ what: "this is not an operator token", why: "a token begins with `rungop1.`" });
    }
    const { operator } = JSON.parse(await request("GET", "/api/v1/login", { secret }));
    storage().setItem(KEY, secret);
    setBearer(secret);
    Object.assign(session, { operator, isOpen: true, failure: null });
  } catch (failure) {
    if (failure.status === 401) close(failure);
    session.failure = failure;
  }
}

/** Forgets the secret in this tab. */
export function close(failure = null) {
  storage().removeItem(KEY);
  setBearer(null);
  Object.assign(session, { operator: null, isOpen: false, failure });
}

/** Forgets the secret in all tabs. */
export function signOut() {
  tabs.postMessage("sign-out");
  close();
}
