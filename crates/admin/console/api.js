// Requests to the node. The session is an HttpOnly cookie, so scripts hold no secret.

const SESSION_ENDED = ["NotSignedIn", "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken"];

/** The signed-in caller, as returned by `session` and `whoami`. */
export const me = {};

export function query(parameters) {
  return new URLSearchParams(Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null));
}

export async function request(url, options = {}) {
  const headers = { "x-ashlar-console": "1", ...options.headers };
  const response = await fetch(url, { ...options, headers }).catch((error) => {
    throw error.name === "AbortError" ? error : new Error("Cannot reach the node. Check that it is running.");
  });
  if (response.ok) return response;
  const { code, message } = await errorOf(response);
  if (SESSION_ENDED.includes(code)) dispatchEvent(new Event("session-ended"));
  throw Object.assign(new Error(message ?? `The node answered with status ${response.status}.`), {
    code,
    status: response.status,
  });
}

export async function json(method, url, body) {
  return (await request(url, { method, body: JSON.stringify(body) })).json();
}

export const get = (path, parameters = {}) => json("GET", `api/v1${path}?${query(parameters)}`);
export const post = (path, body = {}) => json("POST", `api/v1${path}`, body);

/** The time on the node's clock, which the browser's may not match. */
export const nodeTime = async () => (await json("GET", "session")).now_ms;

/** Turns some HTTP statuses into null: `await get(…).catch(except(403))`. */
export const except =
  (...statuses) =>
  (error) =>
    statuses.includes(error.status) ? null : Promise.reject(error);

const xmlPolicy = window.trustedTypes?.createPolicy("xml", { createHTML: (text) => text });

export function parseXml(text) {
  return new DOMParser().parseFromString(xmlPolicy?.createHTML(text) ?? text, "application/xml").documentElement;
}

export const textOf = (element, selector) => element?.querySelector(selector)?.textContent;
export const allOf = (element, selector) => [...(element?.querySelectorAll(selector) ?? [])];

async function errorOf(response) {
  const text = await response.text();
  if (text.startsWith("{")) return JSON.parse(text);
  const error = text.startsWith("<?xml") ? parseXml(text) : null;
  return { code: textOf(error, "Code"), message: textOf(error, "Message") };
}
