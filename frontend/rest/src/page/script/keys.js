// The key browser. It lists through `/v1/kv`, which unlike SCAN also tells each key's type and expiry.
// The workers filter by type and by the pattern's prefix, and the rest of the pattern is matched here.

/**
 * @typedef {object} Search
 * @property {ReturnType<typeof glob>} pattern
 * @property {string} type
 * @property {number} db
 * @property {string | null} cursor Empty at the start, and null at the end.
 * @property {(Key & {expiresAt: number})[]} found Matches that have not been shown yet.
 * @property {number} shown
 * @property {number} examined
 */

const KEYS_SHOWN = 100;
/** The keys that one request lists when few of them may match. */
const KEYS_EXAMINED = 5000;

const keysPane = new Pane("#keys");

/** @param {number} expiresAt */
function timeToLive(expiresAt) {
  if (expiresAt === Infinity) return "–";
  const seconds = Math.max(0, Math.floor((expiresAt - Date.now()) / 1000));
  const units = Object.entries({ days: 86400, h: 3600, min: 60 });
  const [unit, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${grouped(Math.round(seconds / size))} ${unit}`;
}

/** Changes the search only if the request succeeds. @param {Search} search @param {AbortSignal} signal */
async function advance(search, signal) {
  const { pattern, type, db, cursor } = search;
  const limit = pattern.isPrefixOnly ? KEYS_SHOWN : KEYS_EXAMINED;
  const query = Object.entries({ prefix: percentEncoded(pattern.prefix), type, db, cursor, limit });
  const given = query.filter(([, value]) => value).map((pair) => pair.join("="));
  const response = await request(`v1/kv?${given.join("&")}`, { signal });
  // Keys expire by the server's clock.
  const skew = Date.now() - Date.parse(response.headers.get("date") ?? "") || 0;
  /** @type {{keys: {key: string, type: string, expires_at_ms?: number}[], cursor: string | null}} */
  const page = await response.json();
  for (const { key, type, expires_at_ms = Infinity } of page.keys) {
    const name = bytesOfJson(key);
    if (!pattern.matcher.test(name)) continue;
    const shown = type.replace("ReJSON-RL", "json").replace("MBbloom--", "bloom");
    search.found.push({ name, db, type: shown, expiresAt: expires_at_ms + skew });
  }
  search.found.sort((a, b) => (a.name < b.name ? -1 : 1));
  search.examined += page.keys.length;
  search.cursor = page.cursor;
}

/** Shows the next page of a search. @param {Search} search */
function showKeys(search) {
  keysPane.show(async (out, signal) => {
    const [body, progress, first] = [element("tbody"), element("small"), search.shown + 1];
    const footer = element("p", button("Stop", () => keysPane.stop()), " ", progress);
    out.append(table(["Key", "Type", "Time to live"], body), footer);
    const hasMore = () => search.cursor !== null || search.found.length > 0;
    try {
      while (body.childElementCount < KEYS_SHOWN && hasMore()) {
        progress.textContent = `Keys examined: ${grouped(search.examined)}`;
        if (search.found.length === 0) await advance(search, signal);
        for (const key of search.found.splice(0, KEYS_SHOWN - body.childElementCount)) {
          body.append(row([button(titleOf(key), () => showValue(key)), key.type, timeToLive(key.expiresAt)]));
          search.shown += 1;
        }
      }
    } finally {
      const span = search.shown < first ? "" : `Keys ${grouped(first)} to ${grouped(search.shown)}. `;
      const end = element("small", search.shown > 0 ? "No more keys." : "No key matches.");
      footer.replaceChildren(element("small", span), hasMore() ? button("Next keys", () => showKeys(search)) : end);
    }
  });
}

if (document.getElementById("browser")) {
  enable("#browser", () => {
    const [pattern, type, db] = ["pattern", "type", "db"].map((name) => field("#browser", name).value);
    valuePane.clear();
    showKeys({ pattern: glob(pattern || "*"), type, db: Number(db), cursor: "", found: [], shown: 0, examined: 0 });
  });
}
