// Requests to the admin port. The password lives in this module and nowhere else: not in a cookie, not in storage.

const PATIENCE_MS = 15_000;
// No scheme that the node knows, so that only a certificate counts. Without the field, a browser would send a
// password that it remembers from its own dialog, of which nobody could log out.
const NO_PASSWORD = "None";

let authorization = NO_PASSWORD;

/** A request that has failed; `status` is 0 if there was no answer. */
export class Refusal extends Error {
  constructor(status, text) {
    super(`${text.charAt(0).toUpperCase()}${text.slice(1)}.`);
    this.status = status;
  }
}

export function usePassword(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
}

export function forgetPassword() {
  authorization = NO_PASSWORD;
}

/** The JSON of a page. Its path is relative, so that a proxy may serve the console below a prefix. */
export async function ask(path, method = "GET") {
  const headers = { Authorization: authorization, "Ringlane-Console": "1" };
  let response, text;
  try {
    response = await fetch(path, { method, headers, signal: AbortSignal.timeout(PATIENCE_MS) });
    text = await response.text();
  } catch {
    throw new Refusal(0, "the node is not responding");
  }
  // Refusals are text. A node that is not healthy says why in JSON, with the status 503.
  if (response.headers.get("Content-Type") !== "application/json") {
    throw new Refusal(response.status, text.trim());
  }
  return JSON.parse(text);
}
