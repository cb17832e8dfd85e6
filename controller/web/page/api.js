// Calls to the controller. The token is kept per tab and never in a cookie, which prevents
// cross-site request forgery.

const READ_MS = 8_000;
const ACT_MS = 120_000;

export const token = {
  get: () => sessionStorage.getItem("token"),
  set: (value) => sessionStorage.setItem("token", value),
  forget: () => sessionStorage.removeItem("token"),
};

/** GETs `path`, or POSTs `body` to it. A thrown error has a message for the user, and a `status` if the server responded. */
export async function request(path, body) {
  let response, answer;
  try {
    response = await fetch(`api/${path}`, {
      method: body ? "POST" : "GET",
      headers: token.get() ? { authorization: `Bearer ${token.get()}` } : {},
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(body ? ACT_MS : READ_MS),
    });
    answer = await response.json();
  } catch (cause) {
    throw new Error(`the controller is not responding${body ? "; check the events to see whether it received the request" : ""}`, { cause });
  }
  if (!response.ok) throw Object.assign(new Error(answer.error), { status: response.status });
  return answer;
}
