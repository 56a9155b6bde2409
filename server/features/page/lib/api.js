// Calls the member with the visitor's credentials: the token of a login, or else the browser's client certificate.

/** @import { Base64, Int, Responses } from "./messages.js" */
/** @typedef {{user: string, token: string}} Session */

const SESSION = "graven-session";
const TIMEOUT_MS = 30_000;
const PERMISSION_DENIED = 7;
const NOT_LOGGED_IN = /user name is empty|invalid auth token|revision of auth store is old/;

export class CallError extends Error {
  /**
   * @param {string} message @param {number} [code] The gRPC status, if the member sent one.
   * @param {string} [remedy] From `gravenctl console`, which has no login.
   */
  constructor(message, code, remedy) {
    super(message.replace(/^(etcdserver|graven): /, ""));
    this.isDenied = code === PERMISSION_DENIED;
    this.remedy = remedy;
    this.needsLogin = NOT_LOGGED_IN.test(message);
  }
}

/** @param {Int | number | undefined} field */
export const numberOf = (field) => Number(field ?? 0);

/** @param {Base64 | undefined} field */
export const bytesOf = (field) => atob(field ?? "");

/** The login of this tab. It is not a cookie, so the browser never sends it by itself. @returns {Session | null} */
export function session() {
  return JSON.parse(sessionStorage.getItem(SESSION) ?? "null");
}

/** @param {string} user @param {string} password */
export async function logIn(user, password) {
  logOut();
  const { token } = await call("login", { name: user, password });
  sessionStorage.setItem(SESSION, JSON.stringify({ user, token }));
}

export function logOut() {
  sessionStorage.removeItem(SESSION);
}

/**
 * @template {keyof Responses} Name
 * @param {Name} name @param {object} request @param {AbortSignal} [signal] @returns {Promise<Responses[Name]>}
 */
export async function call(name, request, signal) {
  const token = session()?.token;
  const send = async () => {
    const response = await fetch(`api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...(token && { Authorization: token }) },
      body: JSON.stringify(request),
      signal: AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(signal ? [signal] : [])]),
    }).catch(() => Promise.reject(new CallError("the member does not respond")));
    if (response.headers.get("Content-Type") !== "application/json") {
      throw new CallError(`${response.status}: ${(await response.text()).slice(0, 200)}`);
    }
    const body = await response.json();
    if (!response.ok) throw new CallError(body.message, body.code, body.remedy);
    return body;
  };
  // Users or roles changed during the call. If it fails again, the token is a JWT from before that change.
  return send().catch((error) => (/auth store is old/.test(error.message) ? send() : Promise.reject(error)));
}

/** When the member applied each revision, in Unix milliseconds, or 0. @param {(Int | undefined)[]} revisions */
export async function timesOf(revisions) {
  const { times = [] } = revisions.length > 0 ? await call("revision-times", { revisions }) : {};
  return times.map((time) => (time.earliest_ms ? numberOf(time.latest_ms) : 0));
}
