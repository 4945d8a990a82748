// Authenticated requests to the node that served this page.

import { parseJson } from "./json";

const KEY = "orbweave.token";

/** An error response, with a suggested fix if available. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    readonly fix: string | undefined,
  ) {
    super(message);
  }
}

/**
 * Moves the token from the URL, where it could be seen or copied, to session storage. A single-use code is
 * first exchanged for a token.
 */
export async function takeToken(): Promise<void> {
  const params = new URLSearchParams(location.hash.slice(1));
  const [token, code] = [params.get("token"), params.get("code")];
  if (!token && !code) return;
  history.replaceState(null, "", `${location.pathname}#/`);
  if (token) sessionStorage.setItem(KEY, token);
  else {
    // A used code yields no token; the page then reports that access is denied.
    const response = await post<{ token: string }>("/v1/dashboard/token", { code }).catch(() => undefined);
    if (response) sessionStorage.setItem(KEY, response.token);
  }
}

export async function request(path: string, init: RequestInit = {}): Promise<Response> {
  const token = sessionStorage.getItem(KEY);
  const headers = { ...init.headers, ...(token ? { authorization: `Bearer ${token}` } : {}) };
  const response = await fetch(path, { ...init, headers });
  if (response.ok) return response;
  const body: { error?: string; fix?: string } = await response
    .text()
    .then(parseJson<object>)
    .catch(() => ({}));
  throw new ApiError(response.status, body.error ?? `the node returned HTTP ${response.status}`, body.fix);
}

export async function get<T>(path: string, signal?: AbortSignal): Promise<T> {
  const response = await request(path, signal ? { signal } : {});
  return parseJson<T>(await response.text());
}

export async function post<T>(path: string, body: unknown): Promise<T> {
  const headers = { "content-type": "application/json" };
  const response = await request(path, { method: "POST", headers, body: JSON.stringify(body) });
  return parseJson<T>(await response.text());
}
