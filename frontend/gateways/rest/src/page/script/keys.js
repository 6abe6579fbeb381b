// The key browser. It lists through `/v1/kv`, which unlike SCAN also tells each key's type and expiry.
// The workers filter by type and by the pattern's prefix, and the rest of the pattern is matched here.
// Keys arrive in no order, so a search collects its matches before it sorts and shows any.

/** @typedef {Key & {expiresAt: number, isMissing?: boolean, bytes?: number}} Listed It expires by the server's clock. */
/**
 * @typedef {object} Search
 * @property {ReturnType<typeof glob>} pattern
 * @property {string} type
 * @property {number} db
 * @property {string | null} cursor Empty at the start, and null at the end.
 * @property {Listed[]} found All matches so far.
 * @property {number} examined
 */

const KEYS_SHOWN = 100;
/** The keys that one request lists. */
const KEYS_EXAMINED = 5000;
/** A search pauses once it has found this many more keys. */
const KEYS_COLLECTED = 10000;

const keysPane = new Pane("#keys");
/** The keys that the list shows, each with its row. @type {[Listed, HTMLElement][]} */
let listed = [];

/** The server reads a value of up to this size for its outline. The list's updates make it read at most so much a second. */
const [READ_VALUE_BYTES, READ_BYTES_PER_SECOND] = [1024 * 1024, 4 * 1024 * 1024];
/** The number of the last request for the listed keys' outlines, the time from which the next is due, and why the last has failed. */
const outlines = { number: 0, dueAt: 0, failure: "" };

/** Gives the very figure that the copies show, by the clock of their last update and rounded down like theirs. @param {Listed} key */
function timeToLive({ expiresAt, isMissing }) {
  const left = Math.max(expiresAt - Number(find("#copies").dataset.now), 0);
  // The clock alone does not make a key expired, since it may just have been renewed.
  if (isMissing) return left === 0 ? "expired" : "deleted";
  if (left === Infinity) return "–";
  const units = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000 });
  const [unit, size] = units.find(([, size]) => left >= 2 * size) ?? (left < 1000 ? ["ms", 1] : ["s", 1000]);
  return `${Math.floor(left / size)} ${unit}`;
}

/** Changes an element only if its text differs, so that a selection stays. @param {Element} target @param {string} text */
function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Shows the present type, time to live and size of each key in the list, and marks the one that is open. */
function showOutlines() {
  for (const [key, line] of listed) {
    line.ariaCurrent = String(key.name === opened?.key.name);
    const size = key.bytes === undefined ? "" : sizeOf(key.bytes);
    for (const [at, text] of [key.type, timeToLive(key), size].entries()) setText(line.children[at + 1], text);
  }
  const [note, gone] = [document.querySelector("#keys .gone"), listed.filter(([key]) => key.isMissing).length];
  if (!(note instanceof HTMLElement)) return;
  const loss = gone === 0 ? "" : `${grouped(gone)} of the keys shown here no longer ${gone === 1 ? "exists" : "exist"}. `;
  setText(note.children[0], outlines.failure ? `These rows are out of date: ${outlines.failure} ` : loss);
  note.hidden = !outlines.failure && gone === 0;
}

/** Asks for the present state of the listed keys. A search for one name also follows whether that key exists. */
async function followList() {
  showOutlines();
  const search = lastSearch;
  if (!search || keysPane.isBusy || document.hidden || (!search.pattern.isName && performance.now() < outlines.dueAt)) return;
  const { pattern, db, found } = search;
  /** @type {Listed[]} */
  const keys = pattern.isName ? [found[0] ?? { name: pattern.prefix, db, type: "", expiresAt: Infinity }] : listed.map(([key]) => key);
  if (keys.length === 0) return;
  const number = ++outlines.number;
  outlines.dueAt = Infinity;
  const body = JSON.stringify({ keys: keys.map(({ name }) => DATA_URL + btoa(name)) });
  const asked = request(`v1/outlines?db=${db}`, { method: "POST", body, signal: AbortSignal.timeout(TIMEOUT_MS) });
  /** @type {{outlines: {type?: string, expires_at_ms?: number, bytes?: number}[]} | string} */
  const answer = await asked.then((response) => response.json()).catch(causeOf);
  if (number < outlines.number || search !== lastSearch) return;
  const bytesRead = keys.reduce((sum, { bytes = 0 }) => sum + Math.min(bytes, READ_VALUE_BYTES), 0);
  outlines.dueAt = performance.now() + Math.floor(bytesRead / READ_BYTES_PER_SECOND) * 1000;
  outlines.failure = typeof answer === "string" ? answer : "";
  if (typeof answer === "string") return showOutlines();
  for (const [at, { type, expires_at_ms = Infinity, bytes }] of answer.outlines.entries()) {
    Object.assign(keys[at], { isMissing: !type, bytes }, type && { type: typeOf(type), expiresAt: expires_at_ms });
  }
  if (pattern.isName && !keysPane.isBusy) {
    const matches = keys.filter((key) => !key.isMissing && ["", key.type].includes(search.type));
    if (matches.length !== search.found.length) {
      search.found = matches;
      showKeys(search);
    }
  }
  showOutlines();
}

/** Changes the search only if the request succeeds. @param {Search} search @param {AbortSignal} signal */
async function advance(search, signal) {
  const { pattern, type, db, cursor } = search;
  const query = Object.entries({ prefix: percentEncoded(pattern.prefix), type, db, cursor, limit: KEYS_EXAMINED });
  const given = query.filter(([, value]) => value).map((pair) => pair.join("="));
  const response = await request(`v1/kv?${given.join("&")}`, { signal });
  /** @type {{keys: {key: string, type: string, expires_at_ms?: number}[], cursor: string | null}} */
  const page = await response.json();
  for (const { key, type, expires_at_ms = Infinity } of page.keys) {
    const name = bytesOfJson(key);
    if (pattern.matcher.test(name)) search.found.push({ name, db, type: typeOf(type), expiresAt: expires_at_ms });
  }
  search.examined += page.keys.length;
  // A name without wildcards matches one key at most.
  search.cursor = pattern.isName && search.found.length > 0 ? null : page.cursor;
}

/** Collects more matches until there are enough or the user stops it, and shows the chosen page. @param {Search} search */
function collect(search) {
  keysPane.show(async (out, signal) => {
    const [progress, enough] = [element("small"), Math.max(search.found.length + KEYS_COLLECTED, view.page * KEYS_SHOWN)];
    const show = () => {
      search.found.sort((a, b) => (a.name < b.name ? -1 : 1));
      showKeys(search);
    };
    const footer = element("p", button("Stop", show), " ", progress);
    out.append(footer);
    try {
      while (search.cursor !== null && search.found.length < enough) {
        progress.textContent = `Examined ${counted(search.examined, "key")}, and found ${grouped(search.found.length)}.`;
        await advance(search, signal);
      }
    } catch (error) {
      footer.replaceChildren(search.found.length > 0 ? button("Show the keys found so far", show) : "");
      throw error;
    }
    if (signal.aborted) return;
    show();
    const key = search.found.find(({ name }) => name === opened?.key.name);
    if (key && !opened?.key.type) showValue(key);
  });
}

/** Makes the buttons of a list one stop for the Tab key. The arrow keys, Home and End move among them. @param {HTMLElement} list */
function makeOneStop(list) {
  const buttons = [...list.querySelectorAll("button")];
  const stopAt = (/** @type {EventTarget | null} */ stop) => buttons.forEach((it) => (it.tabIndex = it === stop ? 0 : -1));
  stopAt(list.querySelector("[aria-current=true] button") ?? buttons[0]);
  list.addEventListener("focusin", (event) => stopAt(event.target));
  list.addEventListener("keydown", (event) => {
    const at = buttons.findIndex((it) => it === event.target);
    const next = { ArrowUp: at - 1, ArrowDown: at + 1, Home: 0, End: buttons.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    buttons[next]?.focus();
  });
}

/** Shows the chosen page of the sorted matches, or the last one if there are fewer by now. @param {Search} search */
async function showKeys(search) {
  Object.assign(outlines, { number: outlines.number + 1, dueAt: 0, failure: "" });
  await keysPane.show(async (out) => {
    const { found, cursor } = search;
    const page = Math.max(1, Math.min(view.page, Math.ceil(found.length / KEYS_SHOWN)));
    const first = (page - 1) * KEYS_SHOWN;
    const keys = found.slice(first, first + KEYS_SHOWN);
    listed = keys.map((key) => [key, row([button(titleOf(key), () => go({ key: key.name }, "value")), "", "", ""])]);
    const body = element("tbody", ...listed.map(([, line]) => line));
    makeOneStop(body);
    const end = first + keys.length;
    const span = found.length > KEYS_SHOWN ? ` Showing ${grouped(first + 1)} to ${grouped(end)}.` : "";
    const order = found.length > 1 ? ", sorted by name" : "";
    const count = `Found ${counted(found.length, "key")}${cursor === null ? "" : " so far"}${order}.${span} `;
    const footer = element("p", element("small", count));
    if (first > 0) footer.append(button("Previous keys", () => go({ page: page - 1 })), " ");
    if (end < found.length) footer.append(button("Next keys", () => go({ page: page + 1 })));
    const gone = element("div.gone", element("small"), button("Search again", () => go({}, "search")));
    out.append(keys.length > 0 ? table(["Key", "Type", "Time to live", "Size"], body) : "", footer, gone);
    showOutlines();
    const current = body.querySelector("[aria-current=true]");
    if (current instanceof HTMLElement) body.closest(".scroll")?.scrollTo(0, current.offsetTop - 2 * current.offsetHeight);
    if (found.length === 0 && cursor === null && search.pattern.isName) out.append(wildcardHint(search.pattern.prefix));
    if (cursor !== null) {
      const note = element("small", "The search is not finished, so keys may be missing anywhere in this list. ");
      const searchOn = () => {
        go({ page: 1 });
        collect(search);
      };
      out.append(element("p", note, button("Search on", searchOn)));
    }
  });
  await followList();
}

/** Returns the pattern that matches only this name. @type {(name: Bytes) => string} */
const patternOf = (name) => escaped(name).replace(/[*?[]/g, "\\$&");

/** Offers wider searches after one for a whole name has found nothing. @param {Bytes} name */
function wildcardHint(name) {
  const offer = (/** @type {string} */ pattern) =>
    button(pattern, () => {
      field("#browser", "key").value = pattern;
      startSearch();
    });
  const note = element("small", ...prose("Without a `*`, only a key's whole name matches. Search for "));
  return element("p", note, offer(`${patternOf(name)}*`), element("small", " or "), offer(`*${patternOf(name)}*`));
}
