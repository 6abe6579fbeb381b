// Elements and requests. Data enters the page only as text nodes, never as markup.

/** The most that is shown of a string, a document or a reply. */
const SHOWN_BYTES = 64 * 1024;
const LOGGED_OUT = "You are no longer logged in: the password has changed, or the user is disabled or deleted. Reload the page to log in.";
const NO_ANSWER = "Tercet does not answer. Check that it runs and that this machine can reach it, and read its log.";

/** @param {string} name A tag, then classes, with dots between them. @param {(Node | string)[]} children */
function element(name, ...children) {
  const [tag, ...classes] = name.split(".");
  const made = document.createElement(tag);
  made.classList.add(...classes);
  made.append(...children);
  return made;
}

/** @param {string} label @param {() => void} onclick */
function button(label, onclick) {
  return Object.assign(element("button.link", label), { onclick });
}

/** @param {string[]} columns @param {HTMLElement} body */
function table(columns, body) {
  const head = element("tr", ...columns.map((column) => element("th", column)));
  return element("div.scroll", element("table", element("thead", head), body));
}

/** @type {(cells: (Node | string)[]) => HTMLElement} */
const row = (cells) => element("tr", ...cells.map((cell) => element("td", cell)));

/** Shows the parts between backticks as code. @type {(text: string) => (Node | string)[]} */
const prose = (text) => text.split(/`([^`]*)`/).map((part, at) => (at % 2 ? element("code", part) : part));

/** Says why a request has failed. @param {unknown} error */
function causeOf(error) {
  // This is how fetch reports a lost connection and a timeout.
  if (error instanceof TypeError || error instanceof DOMException) return NO_ANSWER;
  return error instanceof Error ? error.message : String(error);
}

/** @type {(error: unknown) => HTMLElement} */
const failure = (error) => element("p.error", ...prose(causeOf(error)));

/** @type {(count: number) => string} */
const grouped = (count) => count.toLocaleString("en");

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @param {string} section @param {string} name */
const field = (section, name) => /** @type {HTMLInputElement} */ (find(`${section} [name=${name}]`));

/** Handles the form of a section, and reveals the section if it needs script. @param {string} section @param {() => void} submit */
function enable(section, submit) {
  find(section).hidden = false;
  find(section).addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
}

/** @type {(html: string) => Document} */
const documentOf = (html) => new DOMParser().parseFromString(html, "text/html");

/** An answer whose status is an error. */
class Refusal extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(status === 401 ? LOGGED_OUT : message);
    this.status = status;
  }
}

/**
 * Sends a request, to which the browser adds the login of the page. A refusal is thrown in the server's words.
 * @param {string} path Relative to the page, which a proxy may serve under a prefix.
 * @param {RequestInit} options
 */
async function request(path, options) {
  // Not `location.href`: fetch refuses an address with a password in it.
  const address = new URL(`./${path}`, location.origin + location.pathname);
  const response = await fetch(address, { cache: "no-store", ...options });
  if (response.ok) return response;
  const reason = await reasonOf(response).catch(() => null);
  throw new Refusal(response.status, reason || `${response.status} ${response.statusText}`);
}

/** Returns the server's words for a refusal, if the answer has any. @param {Response} response @returns {Promise<string | undefined>} */
async function reasonOf(response) {
  const type = response.headers.get("content-type") ?? "";
  if (type.startsWith("text/plain")) return (await response.text()).trim();
  if (type.startsWith("text/html")) {
    const parts = documentOf(await response.text()).getElementById("refusal")?.childNodes ?? [];
    return Array.from(parts, (part) => (part instanceof Element ? `\`${part.textContent}\`` : part.textContent)).join("");
  }
  const problem = await response.json();
  return problem.detail ?? problem.error;
}

/** Reads the beginning of a body, and cancels the rest. @param {Response} response @param {number} bytesMax */
async function beginningOf(response, bytesMax) {
  const reader = response.body?.getReader();
  let bytes = "";
  while (bytes.length <= bytesMax) {
    const chunk = (await reader?.read())?.value;
    if (!chunk) return { bytes, isCut: false };
    bytes += bytesOfArray(chunk.subarray(0, bytesMax + 1 - bytes.length));
  }
  await reader?.cancel();
  return { bytes: bytes.slice(0, bytesMax), isCut: true };
}
