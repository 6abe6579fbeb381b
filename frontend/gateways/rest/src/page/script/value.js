// The value of the key that is chosen in the key browser.

/** @typedef {{name: Bytes, type: string, db: number}} Key Its type is empty until the list or the copies have told it. */
/**
 * @typedef {object} Opened The part of a value that is shown.
 * @property {Key} key
 * @property {Start[]} starts Where each page of elements up to the shown one begins.
 * @property {string} [version] What was known of the key before its value was last read.
 */
/** @typedef {{from: Position, before: number}} Start `before` is the number of elements on earlier pages. */
/** @typedef {string | number} Position A cursor, an index or an entry's id. Each begins at 0. */
/**
 * @typedef {object} Collection
 * @property {string[]} columns
 * @property {string} noun The name of one element.
 * @property {string} length The command that counts the elements.
 * @property {(key: string, from: Position, count: number) => string} path
 * @property {(page: any, from: Position) => Position[][]} rows An entry of a stream takes a row for each field.
 * @property {(page: any, from: Position, count: number) => Position | null | undefined} next
 */

const ELEMENTS_SHOWN = 50;
/** @type {Start[]} */
const FIRST_PAGE = [{ from: 0, before: 0 }];
/** The types whose elements may expire, which gives the key no new version. */
const FADING_TYPES = ["hash", "set"];
/** The numbers of elements that are asked for in turn, until an answer fits into `ANSWER_BYTES`. */
const REQUEST_SIZES = [ELEMENTS_SHOWN, 5, 1];
const ANSWER_BYTES = 2 * 1024 * 1024;
/** A page ends early once this much has been read for it. */
const PAGE_BYTES = 64 * 1024 * 1024;
/** A longer key may not fit into a request's target once it is percent-encoded. */
const PATH_KEY_BYTES = 20000;

/** @type {(from: Position, count: number) => string} */
const range = (from, count) => `start=${from}&stop=${Number(from) + count - 1}`;
/** @type {Collection["next"]} */
const nextIndex = (page, from, count) => (page.length === count ? Number(from) + count : null);

/** @type {Record<string, Collection | undefined>} */
const COLLECTIONS = {
  hash: {
    noun: "field",
    length: "HLEN",
    columns: ["Field", "Value"],
    path: (key, from, count) => `hashes/${key}/fields?cursor=${from}&limit=${count}`,
    rows: (page) => Object.entries(page.fields),
    next: (page) => page.cursor,
  },
  set: {
    noun: "member",
    length: "SCARD",
    columns: ["Member"],
    path: (key, from, count) => `sets/${key}/members?cursor=${from}&limit=${count}`,
    rows: (/** @type {{members: string[]}} */ page) => page.members.map((member) => [member]),
    next: (page) => page.cursor,
  },
  list: {
    noun: "item",
    length: "LLEN",
    columns: ["Index", "Item"],
    path: (key, from, count) => `lists/${key}/items?${range(from, count)}`,
    rows: (/** @type {string[]} */ page, from) => page.map((item, at) => [Number(from) + at, item]),
    next: nextIndex,
  },
  zset: {
    noun: "member",
    length: "ZCARD",
    columns: ["Score", "Member"],
    path: (key, from, count) => `zsets/${key}/members?${range(from, count)}`,
    rows: (/** @type {{score: number | string, member: string}[]} */ page) => page.map((it) => [it.score, it.member]),
    next: nextIndex,
  },
  stream: {
    noun: "entry",
    length: "XLEN",
    columns: ["Entry", "Field", "Value"],
    path: (key, from, count) => `streams/${key}/entries?after=${from || "0-0"}&limit=${count}`,
    rows: (/** @type {{id: string, fields: string[][]}[]} */ page) =>
      page.flatMap(({ id, fields }) => fields.map((pair, at) => [at === 0 ? id : "", ...pair])),
    next: (page, _, count) => page[count - 1]?.id,
  },
};

const valuePane = new Pane("#value");
/** @type {Opened | null} */
let opened = null;

/** Turns the name that TYPE gives into that of the form. @type {(type: string) => string} */
const typeOf = (type) => type.replace("ReJSON-RL", "json").replace("MBbloom--", "bloom");

/** @type {(key: {name: Bytes}) => string} */
const titleOf = (key) => shortened(key.name, escaped) || '""';

/** @param {Key | null} key @param {Start[]} starts */
function showValue(key, starts = FIRST_PAGE) {
  const part = (opened = key && { key: { ...key }, starts });
  if (!part?.key.type) return valuePane.clear();
  valuePane.show(async (out, signal) => {
    await fillValue(part, out, signal);
    out.scrollIntoView({ block: "nearest" });
  });
}

/** Reads the value again if its copies, its row in the list or its length have changed, or if nothing is known of the copies. */
async function followValue() {
  if (!opened || valuePane.isBusy) return;
  const copies = find("#copies").dataset;
  const [outline] = listed.find(([key]) => key.name === opened?.key.name) ?? [];
  // The copies may lack the last writes, which the list has.
  const type = (outline?.isMissing === false && !outlines.failure ? outline.type : copies.type) ?? opened.key.type;
  if (type !== opened.key.type) opened = { key: { ...opened.key, type }, starts: FIRST_PAGE };
  const [part, counting] = [opened, FADING_TYPES.includes(type) && COLLECTIONS[type]?.length];
  const facts = [copies.version, outline?.isMissing, outline?.expiresAt, outline?.bytes].join();
  const length = counting ? await lengthOf(part.key, counting, AbortSignal.timeout(TIMEOUT_MS)) : 0;
  const version = copies.version === undefined || Number.isNaN(length) ? undefined : `${facts},${length}`;
  if (!type || part !== opened || valuePane.isBusy || (version !== undefined && version === part.version)) return;
  valuePane.update(async (out, signal) => {
    await fillValue(part, out, signal);
    part.version = version;
  });
}

/** @param {Opened} part @param {HTMLElement} out @param {AbortSignal} signal */
async function fillValue(part, out, signal) {
  out.append(element("h3", element("code", titleOf(part.key))));
  const shown = await readValue(part, signal).catch((error) => {
    if (error instanceof Refusal && error.status === 404) return null;
    throw error;
  });
  out.append(...(shown ?? [element("p", "This key has expired or was deleted.")]));
  if (!shown) followList();
}

/** Returns null, or fails with status 404, if the key does not exist. @param {Opened} part @param {AbortSignal} signal */
async function readValue({ key, starts }, signal) {
  // Browsers drop the segments `.` and `..` from a path, however they are encoded.
  if (/^\.{0,2}$/.test(key.name) || key.name.length > PATH_KEY_BYTES) return readByBatch(key, signal);
  const collection = COLLECTIONS[key.type];
  if (collection) return readElements(key, collection, starts, signal);
  const path = `v1/${key.type === "json" ? "json" : "kv"}/${percentEncoded(key.name)}?db=${key.db}`;
  const response = await request(path, { signal });
  if (key.type === "bloom") return filterView((await response.json()).value);
  const { bytes, isCut } = await beginningOf(response, SHOWN_BYTES);
  // A proxy that compresses the answer does not pass its length on.
  const sent = Number(response.headers.get("content-length"));
  const size = isCut ? (sent > SHOWN_BYTES ? sent : Infinity) : bytes.length;
  return valueView(bytes, size, key.type !== "string");
}

/** Shows the settings and counts of a Bloom filter, whose items cannot be listed. @param {Record<string, number | null>} filter */
function filterView(filter) {
  const lines = Object.entries(filter).map(([name, figure]) => row([name.replaceAll("_", " "), String(figure ?? "–")]));
  return [table(["Bloom filter", ""], element("tbody", ...lines))];
}

/** @param {Key} key @param {AbortSignal} signal */
async function readByBatch(key, signal) {
  const body = JSON.stringify({ operations: [{ op: "get", key: DATA_URL + btoa(key.name) }] });
  const response = await request(`v1/batch?db=${key.db}`, { method: "POST", body, signal });
  const { bytes, isCut } = await beginningOf(response, ANSWER_BYTES);
  if (isCut) return [element("small", "This is the server's whole answer."), ...valueView(bytes, Infinity, true)];
  const [result] = JSON.parse(textOf(bytes) ?? "").results;
  if (result.problem) throw new Refusal(result.problem.status, result.problem.detail);
  const { type, value } = result.document;
  const shown = type === "string" ? bytesOfJson(value) : bytesOfText(JSON.stringify(value));
  return valueView(shown, shown.length, type !== "string");
}

/** Returns NaN if the user may not count, or the key's name cannot be sent. @param {Key} key @param {string} command @param {AbortSignal} signal */
async function lengthOf(key, command, signal) {
  const reply = await send([command, key.name], key.db, signal).catch(() => null);
  return Number(/^:(\d+)/.exec(reply?.bytes ?? "")?.[1]);
}

/** Reads a page of elements, in as many requests as their size needs. @param {Key} key @param {Collection} collection @param {Start[]} starts @param {AbortSignal} signal */
async function readElements(key, collection, starts, signal) {
  const { from, before } = starts[starts.length - 1];
  const [length, body, sizes] = [lengthOf(key, collection.length, signal), element("tbody"), [...REQUEST_SIZES]];
  /** @type {Position | null | undefined} */
  let next = from;
  let [shown, bytesRead] = [0, 0];
  while (next !== null && next !== undefined && shown < ELEMENTS_SHOWN && bytesRead < PAGE_BYTES) {
    const [count] = sizes;
    const response = await request(`v1/${collection.path(percentEncoded(key.name), next, count)}&db=${key.db}`, { signal });
    // One element is read whole, however large it is.
    const answer = count > 1 ? await beginningOf(response, ANSWER_BYTES) : null;
    if (answer?.isCut) {
      sizes.shift();
      continue;
    }
    const json = answer ? (textOf(answer.bytes) ?? "") : await response.text();
    const page = JSON.parse(json);
    const rows = collection.rows(page, next);
    for (const cells of rows) body.append(row(cells.map((cell) => cellView(String(cell)))));
    shown += Array.isArray(page) ? page.length : rows.length;
    bytesRead += json.length;
    next = collection.next(page, next, count);
  }
  const [total, last, after] = [await length, before + shown, next];
  // Only a stream exists without elements.
  const mayBeEmpty = key.type === "stream" && find("#copies").dataset.version !== "";
  if (shown === 0 && (!from || total === 0) && !mayBeEmpty) return null;
  const noun = total === 1 ? collection.noun : `${collection.noun.replace(/y$/, "ie")}s`;
  const span = `${grouped(before + 1)} to ${grouped(last)}`;
  let note = Number.isNaN(total) ? `Showing ${noun} ${span}. ` : `${grouped(total)} ${noun}. `;
  if (shown > 0 && shown < total) note += `Showing ${span}. `;
  // Only the cursor of a hash or a set is sure to know of further elements. An index may point past the end.
  const hasMore = after && (last !== total || ["hash", "set"].includes(key.type));
  const back = starts.length > 1 ? button("Previous elements", () => showValue(key, starts.slice(0, -1))) : "";
  const more = hasMore ? button("Next elements", () => showValue(key, [...starts, { from: after, before: last }])) : "";
  return [table(collection.columns, body), element("p", element("small", note), back, more)];
}
