// Shows what takes the space, as bars by prefix that lead down to the keys. Each level is one survey by the server.

/**
 * @typedef {object} Space The answer of `/admin/space`.
 * @property {boolean} exact
 * @property {number} sampled_keys
 * @property {number} keys
 * @property {number} bytes
 * @property {{prefix: string, keys: number, bytes: number}[]} prefixes
 * @property {{key: string, truncated: boolean, type: string, bytes: number}[]} largest
 */

/** The longest prefix that the server surveys. */
const SURVEYED_PREFIX_BYTES = 512;

const spacePane = new Pane("#space");

/** Shows the figures for a prefix, or only offers them if that is null. @param {Bytes | null} prefix @param {number} db */
function showSpace(prefix, db) {
  spacePane.show(async (out, signal) => {
    if (prefix === null) {
      const offer = button("What takes the space?", () => go({ space: "" }));
      out.append(element("h2", offer, " ", element("small", `The bytes by prefix and the largest keys of database ${db}`)));
      return;
    }
    const close = button("Close", () => go({ space: null }));
    out.append(element("h2", "What takes the space ", element("small", `in database ${db}`), " ", close), trailTo(prefix));
    /** @type {Space} */
    const space = await (await request(`admin/space?prefix=${percentEncoded(prefix)}&db=${db}`, { signal })).json();
    out.append(totalOf(space));
    if (space.keys > 0 || !space.exact) out.append(element("div.panes", prefixBars(space, prefix), largestKeys(space)));
  });
}

/** Returns the way back up, with a step for each part of the prefix. @param {Bytes} prefix */
function trailTo(prefix) {
  const steps = [...prefix.matchAll(/.[^:/._|#}-]*.?/gs)].map((part) => ({ label: escaped(part[0]), end: part.index + part[0].length }));
  const trail = element("nav.trail");
  for (const { label, end } of [{ label: "All keys", end: 0 }, ...steps]) {
    if (end > 0) trail.append("›");
    trail.append(end === prefix.length ? element("b", label) : button(label, () => go({ space: prefix.slice(0, end) })));
  }
  return trail;
}

/** @param {Space} space */
function totalOf({ exact, sampled_keys, keys, bytes }) {
  const total = keys === 0 && !exact ? "The sample has no such keys, but there may be a few." : `${exact ? "" : "About "}${sizeOf(bytes)} in ${counted(keys, "key")}.`;
  const method = exact ? "All keys were counted" : `These are estimates from a sample of ${counted(sampled_keys, "key")}, taken`;
  const note = ` ${method} at ${new Date().toLocaleTimeString()}. A key's size includes its name and 160 bytes. `;
  return element("p", element("b", total), element("small", note), button("Measure again", () => go({}, "space")));
}

/** @param {number} part @param {number} whole */
function bar(part, whole) {
  return Object.assign(element("meter"), { ariaHidden: "true", max: whole, value: part, title: `${Math.round((100 * part) / whole)} %` });
}

/** @param {Space} space @param {Bytes} prefix */
function prefixBars({ exact, keys, bytes, prefixes }, prefix) {
  /** @type {(label: Node | string, part: {keys: number, bytes: number}) => HTMLElement} */
  const line = (label, part) => {
    const figures = [sizeOf(part.bytes), grouped(part.keys)].map((figure) => (exact ? figure : `≈ ${figure}`));
    return row([element("div", label, bar(part.bytes, bytes)), ...figures]);
  };
  const [body, others] = [element("tbody"), { keys, bytes }];
  for (const part of prefixes) {
    const longer = bytesOfJson(part.prefix);
    const label = escaped(longer);
    body.append(line(longer.length > SURVEYED_PREFIX_BYTES ? label : button(label, () => go({ space: longer })), part));
    others.keys -= part.keys;
    others.bytes -= part.bytes;
  }
  if (others.keys > 0) body.append(line(element("small", prefixes.length > 0 ? "Other keys" : "No longer prefix stands out"), others));
  const list = button("List these keys", () => {
    go({ match: `${patternOf(prefix)}*`, type: "", page: 1, key: null }, "search");
    find("#browser").scrollIntoView();
  });
  return element("div.prefixes", table(["Prefix", "Size", "Keys"], body), element("p", list));
}

/** @param {Space} space */
function largestKeys({ exact, bytes, largest }) {
  const lines = largest.map((key) => {
    const name = bytesOfJson(key.key);
    const open = () => {
      go({ match: patternOf(name) + (key.truncated ? "*" : ""), type: "", page: 1, key: key.truncated ? null : name }, "search");
      find("#browser").scrollIntoView();
    };
    return row([element("div", button(titleOf({ name }), open), bar(key.bytes, bytes)), sizeOf(key.bytes), typeOf(key.type)]);
  });
  const note = exact ? "" : element("p", element("small", "Besides the sample, only the largest keys of the whole database are looked at, so some may be missing."));
  return element("div.largest", table(["Largest keys", "Size", "Type"], element("tbody", ...lines)), note);
}
