// The value of the key that is chosen in the key browser.

/** @typedef {{name: Bytes, type: string, db: number}} Key */
/** @typedef {string | number} Position A cursor, an index or an entry's id. Each begins at 0. */
/**
 * @typedef {object} Collection
 * @property {string[]} columns
 * @property {(key: string, from: Position, count: number) => string} path
 * @property {(page: any, from: Position) => Position[][]} rows
 * @property {(page: any, from: Position, count: number) => Position | null | undefined} next
 */

/** The numbers of elements that are asked for in turn, until an answer fits into `PAGE_BYTES`. */
const PAGE_SIZES = [50, 5, 1];
const PAGE_BYTES = 2 * 1024 * 1024;
const CELL_BYTES = 1000;
/** A longer key may not fit into a request's target once it is percent-encoded. */
const PATH_KEY_BYTES = 20000;

/** @type {(from: Position, count: number) => string} */
const range = (from, count) => `start=${from}&stop=${Number(from) + count - 1}`;
/** @type {Collection["next"]} */
const nextIndex = (page, from, count) => (page.length === count ? Number(from) + count : null);

/** @type {Record<string, Collection | undefined>} */
const COLLECTIONS = {
  hash: {
    columns: ["Field", "Value"],
    path: (key, from, count) => `hashes/${key}/fields?cursor=${from}&limit=${count}`,
    rows: (page) => Object.entries(page.fields),
    next: (page) => page.cursor,
  },
  set: {
    columns: ["Member"],
    path: (key, from, count) => `sets/${key}/members?cursor=${from}&limit=${count}`,
    rows: (/** @type {{members: string[]}} */ page) => page.members.map((member) => [member]),
    next: (page) => page.cursor,
  },
  list: {
    columns: ["Index", "Item"],
    path: (key, from, count) => `lists/${key}/items?${range(from, count)}`,
    rows: (/** @type {string[]} */ page, from) => page.map((item, at) => [Number(from) + at, item]),
    next: nextIndex,
  },
  zset: {
    columns: ["Score", "Member"],
    path: (key, from, count) => `zsets/${key}/members?${range(from, count)}`,
    rows: (/** @type {{score: number | string, member: string}[]} */ page) => page.map((it) => [it.score, it.member]),
    next: nextIndex,
  },
  stream: {
    columns: ["Entry", "Field", "Value"],
    path: (key, from, count) => `streams/${key}/entries?after=${from || "0-0"}&limit=${count}`,
    rows: (/** @type {{id: string, fields: string[][]}[]} */ page) =>
      page.flatMap(({ id, fields }) => fields.map((pair, at) => [at === 0 ? id : "", ...pair])),
    next: (page, _, count) => page[count - 1]?.id,
  },
};

const valuePane = new Pane("#value");

/** @type {(bytes: Bytes, show: (bytes: Bytes) => string) => string} */
const shortened = (bytes, show) => show(bytes.slice(0, CELL_BYTES)) + (bytes.length > CELL_BYTES ? "…" : "");

/** @type {(key: Key) => string} */
const titleOf = (key) => shortened(key.name, escaped) || '""';

/** @param {Key} key @param {Position} from */
function showValue(key, from = 0) {
  valuePane.show(async (out, signal) => {
    out.append(element("h3", element("code", titleOf(key))));
    const collection = COLLECTIONS[key.type];
    // Browsers drop the segments `.` and `..` from a path, however they are encoded.
    if (/^\.{0,2}$/.test(key.name) || key.name.length > PATH_KEY_BYTES) {
      out.append(...(await readByBatch(key, signal)));
    } else if (collection) {
      out.append(...(await readElements(key, collection, from, signal)));
    } else {
      const path = `v1/${key.type === "json" ? "json" : "kv"}/${percentEncoded(key.name)}?db=${key.db}`;
      const response = await request(path, { signal });
      const { bytes, isCut } = await beginningOf(response, SHOWN_BYTES);
      const size = isCut ? Number(response.headers.get("content-length")) : bytes.length;
      out.append(...textView(bytes, isCut, size ? `Bytes: ${grouped(size)}.` : ""));
    }
    out.scrollIntoView({ block: "nearest" });
  });
}

/** @param {Bytes} bytes @param {boolean} isCut @param {string} note */
function textView(bytes, isCut, note) {
  const text = element("pre.scroll", readable(bytes.slice(0, SHOWN_BYTES)));
  return [text, element("small", note, isCut ? ` Only the first ${SHOWN_BYTES / 1024} KiB are shown.` : "")];
}

/** @param {Key} key @param {AbortSignal} signal */
async function readByBatch(key, signal) {
  const body = JSON.stringify({ operations: [{ op: "get", key: DATA_URL + btoa(key.name) }] });
  const response = await request(`v1/batch?db=${key.db}`, { method: "POST", body, signal });
  const { bytes, isCut } = await beginningOf(response, PAGE_BYTES);
  if (isCut) return textView(bytes, true, "The server's answer, as JSON.");
  const [result] = JSON.parse(textOf(bytes) ?? "").results;
  if (result.problem) throw new Error(result.problem.detail);
  const { type, value } = result.document;
  const shown = type === "string" ? bytesOfJson(value) : bytesOfText(JSON.stringify(value, null, 2));
  return textView(shown, shown.length > SHOWN_BYTES, "");
}

/** @param {Key} key @param {Collection} collection @param {Position} from @param {AbortSignal} signal */
async function readElements(key, collection, from, signal) {
  let answer = { bytes: "", isCut: true };
  for (const count of PAGE_SIZES) {
    const path = `v1/${collection.path(percentEncoded(key.name), from, count)}&db=${key.db}`;
    answer = await beginningOf(await request(path, { signal }), PAGE_BYTES);
    if (answer.isCut) continue;
    const page = JSON.parse(textOf(answer.bytes) ?? "");
    const body = element("tbody");
    for (const cells of collection.rows(page, from)) {
      body.append(row(cells.map((cell) => element("code", shortened(bytesOfJson(String(cell)), readable)))));
    }
    const next = collection.next(page, from, count);
    const footer = next ? button("Next elements", () => showValue(key, next)) : element("small", "No more elements.");
    return [table(collection.columns, body), element("p", footer)];
  }
  return textView(answer.bytes, true, "These elements are too large for a table.");
}
