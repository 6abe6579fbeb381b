// What the page shows of the keys is in the page's address, so that a reload, the browser's history and a link all lead back to it.

/**
 * @typedef {object} View
 * @property {string | null} match The pattern as it was typed, or null before the first search.
 * @property {string} type
 * @property {number} db The one database that the search, the space and the command box use.
 * @property {number} page The first page is 1.
 * @property {Bytes | null} key The key that is open.
 * @property {Bytes | null} space The prefix for which the space is shown.
 */
/** @typedef {"search" | "value" | "space"} Part */

/** @type {View} */
let view = { match: null, type: "", db: 0, page: 1, key: null, space: null };
/** @type {Search | null} */
let lastSearch = null;

/** @param {View} shown */
function addressOf({ match, type, db, page, key, space }) {
  const name = key !== null && key.length <= PATH_KEY_BYTES ? percentEncoded(key) : null;
  const isImplied = match === null || (key && match === patternOf(key));
  const pattern = isImplied ? null : percentEncoded(bytesOfText(match));
  const surveyed = space && percentEncoded(space);
  const query = Object.entries({ match: pattern, type: type || null, page: page > 1 ? page : null, key: name, space: surveyed, db });
  return `?${query.flatMap((pair) => (pair[1] === null ? [] : pair.join("="))).join("&")}`;
}

/** A key without a pattern stands for the search for its name. @returns {View} */
function viewOfAddress() {
  const query = new URLSearchParams(location.search);
  // A name need not be UTF-8, which URLSearchParams takes for granted.
  const [key, space] = ["key", "space"].map((name) => {
    const linked = new RegExp(`[?&]${name}=([^&]*)`).exec(location.search)?.[1];
    return linked === undefined ? null : unescaped(linked.replaceAll("\\", "%5c").replaceAll("+", " ").replaceAll("%", "\\x"));
  });
  const [db, page] = ["db", "page"].map((name) => Math.trunc(Number(query.get(name))) || 0);
  return { match: query.get("match") ?? (key && patternOf(key)), type: query.get("type") ?? "", db, page: Math.max(page, 1), key, space };
}

/** Changes the parts of the page in which a view differs from the present one. @param {View} next @param {Part} [again] A part that is read anew in any case. */
function showView(next, again) {
  const [before, { match, type, db, page, key, space }] = [view, next];
  view = next;
  find("#console .database").textContent = `in database ${db}`;
  if (again === "space" || space !== before.space || db !== before.db) showSpace(space, db);
  const isNewSearch = again === "search" || match !== before.match || type !== before.type || db !== before.db;
  if (isNewSearch) {
    for (const [name, value] of Object.entries({ key: match ?? "", type, db })) field("#browser", name).value = String(value);
    lastSearch = match === null ? null : { pattern: glob(match || "*"), type, db, cursor: "", found: [], examined: 0 };
    listed = [];
  }
  if (isNewSearch || again === "value" || key !== before.key) {
    // The copies of a key are worth seeing even if it is deleted, or the user may not list keys.
    showValue(key === null ? null : (lastSearch?.found.find(({ name }) => name === key) ?? { name: key, type: "", db }));
    showOutlines();
  }
  if (!lastSearch) keysPane.clear();
  else if (isNewSearch) collect(lastSearch);
  else if (page !== before.page) showKeys(lastSearch);
}

/** Shows a view that the address has just changed to, with the copies of its key. @type {typeof showView} */
function arrive(next, again) {
  if (next.key !== view.key || next.db !== view.db) {
    find("#copies").replaceChildren();
    delete find("#copies").dataset.version;
  }
  showView(next, again);
  refresh();
}

/** Changes the view, as a step in the browser's history. @param {Partial<View>} change @param {Part} [again] */
function go(change, again) {
  const next = { ...view, ...change };
  // The history keeps the view itself too, since the address has no room for a very long name.
  history[addressOf(next) === location.search ? "replaceState" : "pushState"](next, "", addressOf(next));
  arrive(next, again);
}

function startSearch() {
  const [match, type, db] = ["key", "type", "db"].map((name) => field("#browser", name).value);
  const { isName, prefix } = glob(match || "*");
  go({ match, type, db: Number(db), page: 1, key: isName ? prefix : null }, "search");
}

/** Applies the database in the form to the whole page. */
function chooseDatabase() {
  if (view.match !== null || field("#browser", "key").value) startSearch();
  else go({ db: field("#browser", "db").valueAsNumber, type: field("#browser", "type").value });
}

if (document.getElementById("browser")) {
  enable("#browser", startSearch);
  const database = field("#browser", "db");
  // A number that is refused gives way to the chosen one, so that the form never names another database than the page uses.
  database.addEventListener("change", () => (database.reportValidity() ? chooseDatabase() : (database.valueAsNumber = view.db)));
  find("#space").hidden = false;
  find("nav [href$=space]").addEventListener("click", (event) => {
    event.preventDefault();
    if (view.space === null) go({ space: "" });
    find("#space").scrollIntoView();
  });
  find("#browser label[hidden]").hidden = false;
  // The link that other pages need would drop the search.
  find("nav [href$=browser]").setAttribute("href", "#browser");
  addEventListener("popstate", () => arrive({ ...viewOfAddress(), ...history.state }));
  // The list comes first, so that no value is shown beside a list that lacks its key.
  document.addEventListener("refreshed", () => followList().then(followValue));
  showSpace(null, 0);
  showView({ ...viewOfAddress(), ...history.state });
  followValue();
}
