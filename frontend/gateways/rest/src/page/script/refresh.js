// Keeps the page up to date. The server renders all of it, but for the parts that are marked `data-kept`.
// After each update, the document gets the event `refreshed`.
const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10000;

/** The numbers of the last update that has begun, and of the last one that is shown. */
const updates = { begun: 0, shown: 0 };

/** Tells which nodes of two renderings stand for the same thing. @type {(node: Node) => string} */
const identityOf = (node) => (node instanceof Element ? `${node.tagName} ${node.id} ${node.getAttribute("data-name")}` : "");

/** Makes a node like its fresh rendering. What has not changed stays in place, and so stays selected. @param {Node} node @param {Node} fresh */
function patch(node, fresh) {
  if (node.isEqualNode(fresh)) return;
  if (!(node instanceof Element && fresh instanceof Element)) {
    node.nodeValue = fresh.nodeValue;
    return;
  }
  if (node.hasAttribute("data-kept")) return;
  for (const name of node.getAttributeNames()) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of fresh.attributes) node.setAttribute(name, value);
  // The lists of children change on the way, so these are copies.
  const [old, wanted] = [node, fresh].map((parent) => Array.from(parent.childNodes));
  for (const next of wanted) {
    const at = old.findIndex((child) => identityOf(child) === identityOf(next));
    if (at < 0) {
      node.insertBefore(next, old[0] ?? null);
      continue;
    }
    for (const gone of old.splice(0, at)) gone.remove();
    patch(old.splice(0, 1)[0], next);
  }
  for (const gone of old) gone.remove();
}

/** @param {string} query @returns {Promise<Document>} */
async function render(query) {
  const headers = { accept: "text/html", "x-requested-with": "fetch" };
  try {
    return documentOf(await (await request(query, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })).text());
  } catch (error) {
    // A search that is refused, as in a forbidden database, says so itself, and must not stop the updates.
    if (query && error instanceof Refusal && [400, 403].includes(error.status)) return render("");
    throw error;
  }
}

/** Shows why something fails. A screen reader would repeat an alert at every change. @param {HTMLElement} place @param {string} text */
function showCause(place, text) {
  if (place.textContent !== text.replaceAll("`", "")) place.replaceChildren(...prose(text));
}

/** Updates the page, or warns that it is out of date and says why. */
async function refresh() {
  const [query, number, warning] = [location.search, ++updates.begun, find("#stale")];
  const fresh = await render(query).catch(causeOf);
  // If another key has been chosen meanwhile, this answer has the copies of the earlier one.
  if (number < updates.shown || query !== location.search) return;
  updates.shown = number;
  warning.hidden = typeof fresh !== "string";
  if (typeof fresh === "string") {
    document.title = "Out of date · Tercet";
    showCause(warning, `This page is out of date. ${fresh}`);
    return;
  }
  document.title = fresh.title;
  patch(find("main"), fresh.getElementsByTagName("main")[0]);
  document.dispatchEvent(new Event("refreshed"));
}

/** Goes on in a hidden tab too, whose title shows the cluster's health. The browser slows it down there. */
async function keepFresh() {
  document.addEventListener("visibilitychange", () => document.hidden || refresh());
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    await refresh();
  }
}

/** Keeps a refusal's reason up to date, and loads the page that was wanted once the server has something else to say. */
async function keepTrying() {
  find("#retrying").hidden = false;
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    const outcome = await render(location.search).catch((error) => error);
    if (outcome instanceof Document || (outcome instanceof Refusal && outcome.status < 500)) return location.reload();
    showCause(find("#refusal"), causeOf(outcome));
  }
}

if (document.getElementById("stale")) keepFresh();
if (document.getElementById("retrying")) keepTrying();
