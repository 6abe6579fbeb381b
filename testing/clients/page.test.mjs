// The status page and /docs in headless Chromium, which is taken from CHROMIUM or from PATH.
// Kills and restarts parts of the cluster in CLUSTER_DIR. With SCREENSHOTS=DIR, saves pictures there.
import assert from "node:assert/strict";
import { execFileSync, execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";

import { chromium } from "playwright-core";

const { REST_URL = "", TERCET = "tercet", CLUSTER_DIR = "", CHROMIUM, SCREENSHOTS } = process.env;
const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true };
const KEY = "user:'<b>7";
const VALUE = "<script>document.title = 'ran'</script>";
const STORED = `/v1/kv/${encodeURIComponent(KEY)}`;

/** @typedef {import("playwright-core").Page} Page */

/** @type {import("playwright-core").Browser} */
let browser;
before(async () => {
  const executablePath = CHROMIUM ?? execSync("command -v chromium").toString().trim();
  browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", "--disable-sync", "--disable-background-networking"] });
  await fetch(REST_URL + STORED, { method: "PUT", headers: { "content-type": "text/html" }, body: VALUE });
  await fetch(`${REST_URL}/wait/2/0`);
});
after(() => browser.close());

// Fails the test if the page throws, breaks its security policy, or loads from elsewhere.
/** @type {(t: import("node:test").TestContext, path: string, options?: object, server?: string) => Promise<Page>} */
async function open(t, path, options, server = REST_URL) {
  const page = await browser.newPage(options);
  /** @type {unknown[]} */
  const faults = [];
  page.setDefaultTimeout(90_000);
  page.on("pageerror", (error) => faults.push(error));
  page.on("console", (line) => /Content Security Policy/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => request.url().startsWith(server) || faults.push(request.url()));
  t.after(() => page.close().then(() => assert.deepEqual(faults, [])));
  await page.goto(server + path);
  return page;
}

/** @type {(page: Page, part: string, text: string | RegExp) => Promise<void>} */
const shows = (page, part, text) => page.locator(part, { hasText: text }).waitFor();
/** @type {(action: string, id: string) => void} */
const node = (action, id) => execFileSync(TERCET, ["node", action, id, "--data-dir", CLUSTER_DIR]);

/** Waits until the page has updated itself once more. @type {(page: Page) => Promise<unknown>} */
const refreshed = (page) => page.evaluate(() => new Promise((done) => document.addEventListener("refreshed", () => done(0))));

/** @param {Page} page @param {string} name */
async function checkLayout(page, name) {
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, fullPage: true });
  assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= (page.viewportSize()?.width ?? 0));
}

/** @param {(string | number)[]} words */
async function call(...words) {
  const { result, error } = await (await fetch(REST_URL, { method: "POST", body: JSON.stringify(words) })).json();
  assert.equal(error, undefined);
  return result;
}

/** Clicks a button, and returns the rows that a pane then shows, without the keys' sizes. @type {(page: Page, name: string, pane: string) => Promise<string[]>} */
async function click(page, name, pane) {
  await page.locator("#browser button").getByText(name, { exact: true }).click();
  await page.locator(`${pane} [aria-busy=false]`).waitFor();
  const rows = page.locator(`${pane} :is(tbody tr, pre, .error)`);
  return rows.evaluateAll((all) => all.map((row) => [...row.childNodes].slice(0, 3).map((cell) => cell.textContent).join("|")));
}

/** @type {(page: Page, pattern: string) => Promise<string[]>} */
async function search(page, pattern) {
  await page.getByLabel("Key or pattern").fill(pattern);
  return click(page, "Search", "#keys");
}

/** @type {(page: Page, line: string) => Promise<string>} */
async function run(page, line) {
  await page.getByLabel("Command").fill(line);
  await page.keyboard.press("Enter");
  return page.locator("#replies > :last-child :is(pre, .error)").innerText();
}

test("the tiles show data size and latency", async (t) => {
  await call("PING");
  await fetch(REST_URL + STORED);
  const page = await open(t, "/");
  for (const tile of [/Data size[1-9]/, /Redis latency≈ \d/, /HTTP latency≈ \d/]) await shows(page, "#tiles", tile);
});

test("the browser shows every type as text", async (t) => {
  const json = JSON.stringify([VALUE]).replace("]", ",9007199254740993]");
  const types = {
    hash: [["HSET", KEY, VALUE], `${KEY}|${VALUE}`],
    json: [["JSON.SET", "$", json], `[\n  "${VALUE}",\n  9007199254740993\n]`],
    list: [["RPUSH", VALUE], `0|${VALUE}`],
    set: [["SADD", VALUE], VALUE],
    stream: [["XADD", "1-1", KEY, VALUE], `1-1|${KEY}|${VALUE}`],
    string: [["SET", VALUE, "EX", 37800], VALUE],
    zset: [["ZADD", "inf", VALUE], `inf|${VALUE}`],
  };
  for (const [type, [[command, ...rest]]] of Object.entries(types)) {
    await call("DEL", `<i>/ä ${type}`);
    await call(command, `<i>/ä ${type}`, ...rest);
  }
  const page = await open(t, "/", PHONE);
  const listed = Object.keys(types).map((type) => `<i>/ä ${type}|${type}|${type === "string" ? "10 h" : "–"}`);
  assert.deepEqual(await search(page, "<i>*"), listed);
  for (const [type, [, shown]] of Object.entries(types)) {
    assert.deepEqual(await click(page, `<i>/ä ${type}`, "#value"), [shown]);
  }
  await checkLayout(page, "browser-phone");
  await page.getByLabel("Type").selectOption("json");
  assert.deepEqual(await search(page, "<i>*"), [listed[1]]);
});

test("the browser matches patterns as KEYS does", async (t) => {
  for (const name of ["a", "ab", "b.", "*", "-", "]", "a".repeat(200)]) await call("SET", `g:${name}`, "");
  const page = await open(t, "/");
  for (const pattern of ["g:a", "?:?", "*g:*b*", "g:[b-a]?", "g:[^a\\]]", "g:\\*", "g:?.", `g:${"*a".repeat(20)}b`]) {
    const expected = (await call("KEYS", pattern)).sort().map((/** @type {string} */ key) => `${key}|string|–`);
    assert.deepEqual(await search(page, pattern), expected, pattern);
  }
});

test("the browser takes many keys and large values in parts", async (t) => {
  const names = Array.from({ length: 130 }, (_, at) => `{many}${at}`);
  await call("MSET", ...names.flatMap((name) => [name, ""]));
  await call("DEL", "{big}list", "{big}item", "{big}hash");
  await call("RPUSH", "{big}list", ...names);
  await call("HSET", "{big}hash", ...names.flatMap((name) => [name, "x".repeat(2000)]));
  await call("RPUSH", "{big}item", "x".repeat(2_200_000));
  for (const name of "abcd") await call("HSET", "{big}fields", name, "x".repeat(600_000));
  await call("SET", "{big}string", "x".repeat(1_000_000));
  const page = await open(t, "/");
  for (const pattern of ["{many}*", "*many}*"]) {
    const pages = [await search(page, pattern), await click(page, "Next keys", "#keys")];
    assert.deepEqual(pages.flat(), [...names].sort().map((name) => `${name}|string|–`));
    await shows(page, "#keys", "Found 130 keys, sorted by name. Showing 101 to 130.");
  }
  await search(page, "{big}*");
  assert.match((await click(page, "{big}item", "#value"))[0], /^0\|x{1000}…2,200,000 bytes/);
  assert.equal((await click(page, "{big}string", "#value"))[0].length, 65536);
  await shows(page, "#value", "1,000,000 bytes. Only the first 64 KiB");
  assert.equal((await click(page, "{big}fields", "#value")).length, 4);
  await shows(page, "#value", "4 fields.");
  for (const key of ["{big}hash", "{big}list"]) {
    const rows = await click(page, key, "#value");
    await shows(page, "#value", /130 (fields|items). Showing 1 to/);
    while (await page.getByText("Next elements").count()) rows.push(...(await click(page, "Next elements", "#value")));
    assert.equal(new Set(rows).size, names.length);
  }
  assert.ok((await run(page, "GET {big}string")).length <= 65536);
  await run(page, "LRANGE {big}list 0 10");
  await checkLayout(page, "browser");
});

test("a search for a part of a name offers the patterns that find it", async (t) => {
  await call("SET", "hinted:1", "v");
  const page = await open(t, "/");
  await shows(page, "#frontends", /frontend2 (standby|active)/);
  await search(page, "hinted");
  await page.getByRole("button", { name: "hinted*", exact: true }).click();
  await shows(page, "#keys", "hinted:1");
});

test("a search that is not finished says so", async (t) => {
  const page = await open(t, "/");
  const keys = Array.from({ length: 5000 }, (_, at) => ({ key: `key:${at}`, type: "string" }));
  const cursors = ["1", "2", null];
  await page.route("**/v1/kv?*", (route) => route.fulfill({ json: { keys, cursor: cursors.shift() } }));
  await search(page, "key:*");
  await shows(page, "#keys", /Found 10,000 keys so far.*not finished/);
  await click(page, "Search on", "#keys");
  await shows(page, "#keys", "Found 15,000 keys, sorted by name.");
});

test("a key's name or link shows its value and its copies", async (t) => {
  const name = "odd [1]*\\ä";
  await call("HSET", name, "text", "plain", "vector", "\0\x01");
  const page = await open(t, `/?key=${encodeURIComponent(name)}`);
  await shows(page, "#value", "00 012 bytes, in hexadecimal");
  await shows(page, "#copies", name);
  await call("SET", "deleted", "");
  await call("DEL", "deleted");
  assert.deepEqual(await search(page, "deleted"), []);
  await shows(page, "#copies", "The copies of deleted");
  await search(page, "user:*");
  await click(page, KEY, "#value");
  await shows(page, "#copies", VALUE);
});

test("an open value follows its copies", async (t) => {
  await call("DEL", "live:1");
  const page = await open(t, "/?key=live:1");
  await shows(page, "#copies", "The copies of live:1");
  await call("SET", "live:1", "created");
  await shows(page, "#value", "created");
  await search(page, "live:*");
  await click(page, "live:1", "#value");
  await call("SET", "live:1", "changed", "EX", 9300);
  for (const part of ["#value", "#copies"]) await shows(page, part, "changed");
  await shows(page, "#keys tr", "live:1string2 h");
  await call("EVAL", "redis.call('del', KEYS[1]) redis.call('hset', KEYS[1], 'stays', 'a', 'goes', 'b')", 1, "live:1");
  await shows(page, "#value", "2 fields");
  await shows(page, "#keys tr", "live:1hash–");
  await call("HPEXPIRE", "live:1", 1, "FIELDS", 1, "goes");
  await shows(page, "#value", "1 field.");
  await call("DEL", "live:1");
  await shows(page, "#value", "This key has expired or was deleted.");
  await shows(page, "#keys tr", "deleted");
});

test("the listed rows follow renewals, deletions and flushes", async (t) => {
  const page = await open(t, "/?db=4");
  for (const line of ["SET lock:a x EX 1000", "SET lock:b x", "SET lock:c x"]) await run(page, line);
  await search(page, "lock:*");
  await shows(page, "#keys tr", /^lock:astring1\d min167 B$/);
  await run(page, "EXPIRE lock:a 36000");
  await shows(page, "#keys tr", /^lock:astring(9|10) h/);
  await run(page, "DEL lock:b");
  await shows(page, "#keys tr", "lock:bstringdeleted");
  await shows(page, "#keys", "1 of the keys shown here no longer exists.");
  page.once("dialog", (question) => question.accept());
  await run(page, "FLUSHDB");
  await shows(page, "#keys", "3 of the keys shown here no longer exist.");
  assert.deepEqual(await click(page, "Search again", "#keys"), []);
});

test("a key that is renewed after it was listed never shows as expired", async (t) => {
  await call("SET", "renewed:a", "x", "EX", 3600);
  const page = await open(t, "/");
  // This is the listing from before the renewal, with an expiry that has passed by now.
  const keys = [{ key: "renewed:a", type: "string", expires_at_ms: 1 }];
  await page.route("**/v1/kv?*", (route) => route.fulfill({ json: { keys, cursor: null } }));
  assert.doesNotMatch((await search(page, "renewed:*")).join(), /expired/);
  await shows(page, "#keys tr", /^renewed:astring\d\d min/);
  await call("PEXPIRE", "renewed:a", 1);
  await shows(page, "#keys tr", /expired|deleted/);
});

test("a list that cannot be updated says so until it can", async (t) => {
  await call("SET", "stuck:a", "x");
  const page = await open(t, "/");
  await page.route("**/v1/outlines?*", (route) => route.fulfill({ status: 503, json: { detail: "there is no quorum" } }));
  await search(page, "stuck:*");
  await shows(page, "#keys", "These rows are out of date: there is no quorum");
  await page.unrouteAll();
  await page.locator("#keys .gone").waitFor({ state: "hidden" });
});

test("an expired field leaves a large hash", async (t) => {
  await call("DEL", "fading");
  await call("HSET", "fading", ...Array.from({ length: 3000 }, (_, at) => [`field ${at}`, "value"]).flat());
  const page = await open(t, "/?key=fading");
  await shows(page, "#value", "3,000 fields");
  const field = await page.locator("#value td").first().innerText();
  // The field outlasts several updates, so that its end comes without a new version of the key.
  await call("HPEXPIRE", "fading", 6000, "FIELDS", 1, field);
  await shows(page, "#value", "2,999 fields");
  assert.equal(await page.locator("#value").getByText(field, { exact: true }).count(), 0);
});

test("a search for one name and its value give one answer", async (t) => {
  await call("DEL", "awaited");
  const page = await open(t, "/");
  await search(page, "awaited");
  await shows(page, "#keys", "Found 0 keys");
  await call("SET", "awaited", "arrived");
  await shows(page, "#value", "arrived");
  assert.match(await page.locator("#keys").innerText(), /Found 1 key\./);
  await call("DEL", "awaited");
  await shows(page, "#keys", "Found 0 keys");
  await shows(page, "#value", "This key has expired or was deleted.");
});

test("the page has one choice of database", async (t) => {
  await fetch(`${REST_URL}/v1/kv/chosen?db=3`, { method: "PUT", body: "three" });
  await call("SET", "chosen", "zero");
  const page = await open(t, "/");
  await page.getByLabel("Database").fill("3");
  assert.equal(await run(page, "GET chosen"), '"three"');
  await page.getByText("What takes the space?").click();
  await shows(page, "#space", /in database 3.*171 B in 1 key\./);
  await search(page, "chosen");
  await shows(page, "#value", "three");
  await run(page, "SELECT 0");
  await shows(page, "#value", "zero");
  for (const part of ["#space h2", "#console h2"]) await shows(page, part, "in database 0");
  await page.getByLabel("Database").fill("99");
  assert.equal(await run(page, "GET chosen"), '"zero"');
  assert.equal(await page.getByLabel("Database").inputValue(), "0");
});

test("a collection is paged both ways", async (t) => {
  const items = Array.from({ length: 120 }, (_, at) => `item ${at}`.padEnd(200, "."));
  await call("DEL", "{both}list", "{both}hash");
  await call("RPUSH", "{both}list", ...items);
  await call("HSET", "{both}hash", ...items.flatMap((item) => [item, ""]));
  const page = await open(t, "/");
  await search(page, "{both}*");
  for (const key of ["{both}list", "{both}hash"]) {
    const pages = [await click(page, key, "#value"), await click(page, "Next elements", "#value")];
    await click(page, "Next elements", "#value");
    for (const rows of pages.reverse()) assert.deepEqual(await click(page, "Previous elements", "#value"), rows);
    await shows(page, "#value", "Showing 1 to");
    assert.equal(await page.getByText("Previous elements").count(), 0);
  }
});

test("types and sizes are in plain words", async (t) => {
  await call("DEL", "{plain}bloom", "{plain}json");
  await call("BF.ADD", "{plain}bloom", "a");
  await call("JSON.SET", "{plain}json", "$", "[]");
  await call("SET", "{plain}string", "x");
  const page = await open(t, "/");
  await search(page, "{plain}*");
  for (const type of ["bloom", "json", "string"]) {
    await click(page, `{plain}${type}`, "#value");
    await shows(page, "#copies", `Type${type}, stored in`);
    for (const part of ["#browser", "#copies"]) assert.doesNotMatch(await page.locator(part).innerText(), /MBbloom|ReJSON|\b1 bytes/);
  }
});

test("the bars of the space lead down to a key", async (t) => {
  const page = await open(t, "/?db=5");
  for (const line of ["MSET shop:cart:1 a shop:cart:2 b <i>:1 c", "SETRANGE shop:photo:1 99999 x"]) await run(page, line);
  const rows = async (/** @type {string} */ part) => {
    await page.locator("#space [aria-busy=false]").waitFor();
    return page.locator(`#space ${part} tbody tr`).allTextContents();
  };
  await page.getByRole("link", { name: "Space" }).click();
  assert.deepEqual(await rows(".prefixes"), ["shop:100.5 kB3", "<i>:166 B1"]);
  await shows(page, "#space", "All keys were counted");
  await page.getByRole("button", { name: "shop:", exact: true }).click();
  const inShop = ["shop:photo:100.2 kB1", "shop:cart:344 B2"];
  assert.deepEqual(await rows(".prefixes"), inShop);
  const bars = page.locator("#space .prefixes meter");
  assert.deepEqual(await bars.evaluateAll((all) => all.map((bar) => bar.getAttribute("title"))), ["100 %", "0 %"]);
  await page.reload();
  assert.deepEqual(await rows(".prefixes"), inShop);
  assert.equal((await rows(".largest"))[0], "shop:photo:1100.2 kBstring");
  await page.getByRole("button", { name: "shop:photo:1" }).click();
  await shows(page, "#keys tr", "shop:photo:1string–100.2 kB");
  await checkLayout(page, "space");
  await page.getByRole("button", { name: "All keys" }).click();
  assert.equal((await rows(".prefixes")).length, 2);
});

test("an estimate of the space says so", async (t) => {
  const page = await open(t, "/", PHONE);
  const [prefixes, largest] = [[{ prefix: "a:", keys: 6400, bytes: 3e9 }], [{ key: "a:1", truncated: false, type: "list", bytes: 1e9 }]];
  const json = { exact: false, sampled_keys: 150, keys: 9600, bytes: 4e9, prefixes, largest };
  await page.route("**/admin/space?*", (route) => route.fulfill({ json }));
  await page.getByText("What takes the space?").click();
  await shows(page, "#space", /About 4\.0 GB in 9,600 keys\. These are estimates from a sample of 150 keys.*Other keys≈ 1\.0 GB≈ 3,200/);
  await checkLayout(page, "space-phone");
});

test("a value of any type leaves the page when it expires", async (t) => {
  const page = await open(t, "/");
  for (const [command, ...rest] of [["SET"], ["RPUSH"], ["XADD", "1-1", "f"], ["JSON.SET", "$"]]) {
    const name = `brief:${command}`;
    await call("DEL", name);
    await call(command, name, ...rest, '"outdated"');
    await search(page, name);
    for (const part of ["#value", "#copies"]) await shows(page, part, "outdated");
    await call("PEXPIRE", name, 200);
    await shows(page, "#value", "This key has expired or was deleted.");
    await page.locator("#copies pre").first().waitFor({ state: "detached" });
  }
});

test("an update leaves a selection and an unfolded element alone", async (t) => {
  await call("HSET", "calm", "long", "x".repeat(500));
  const page = await open(t, "/?key=calm");
  await page.getByRole("button", { name: "more" }).click();
  await page.locator("#workers h2").selectText();
  for (let round = 0; round < 2; round++) await refreshed(page);
  assert.equal(await page.evaluate(() => String(getSelection())), "Workers");
  assert.equal(await page.getByRole("button", { name: "less" }).count(), 1);
});

test("the list and the copies give one time to live", async (t) => {
  const figures = { 9300: /^2 h$/, 100: /^\d+ s$/, 3599: /^5\d min$/, 320_000: /^3 d$/, 200_000_000: /^2314 d$/ };
  const page = await open(t, "/");
  for (const [seconds, figure] of Object.entries(figures)) {
    await call("SET", `timed:${seconds}`, "v", "EX", seconds);
    await search(page, `timed:${seconds}`);
    await shows(page, "#copies", "Expires");
    const cells = page.locator("#keys td:nth-child(3), #copies dt:text('Expires') + dd");
    const [inList, ...onCards] = await cells.allTextContents();
    assert.match(inList, figure);
    assert.deepEqual(new Set(onCards), new Set([`in ${inList}`]));
  }
});

test("the text of any script is shown as text, also where it is cut off", async (t) => {
  const page = await open(t, "/");
  const scotland = "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}";
  for (const text of ["👩\u200d💻", "می\u200cخواهم", "क्\u200dष", "שלום \u200f1", "ไป\u200bมา", scotland]) {
    await call("SET", `text:${text}`, text);
    await call("HSET", "text-fields", text, text);
    assert.deepEqual(await search(page, `text:${text}`), [`text:${text}|string|–`]);
    assert.deepEqual(await click(page, `text:${text}`, "#value"), [text]);
    await page.locator("#copies pre").first().waitFor();
    assert.equal(await page.locator("#copies pre").first().textContent(), text);
    assert.equal(await run(page, `GET "text:${text}"`), `"${text}"`);
  }
  assert.equal(await run(page, 'ECHO "a\u200bb"'), '"a\\xe2\\x80\\x8bb"');
  assert.equal(await run(page, 'ECHO "👩\u202e"'), '"👩\\xe2\\x80\\xae"');

  const long = `a${"👩".repeat(20_000)}`;
  await call("SET", "text-long", long);
  await call("HSET", "text-fields", "long", long);
  await search(page, "text-*");
  for (const name of ["text-fields", "text-long"]) assert.doesNotMatch((await click(page, name, "#value")).join(), /\\x/);
  await shows(page, "#copies", "text-long");
  assert.doesNotMatch((await page.locator("#copies").innerText()) + (await run(page, "GET text-long")), /\\x/);
});

test("a search outlasts a reload, and is a step in the history", async (t) => {
  const names = Array.from({ length: 250 }, (_, at) => `{kept}${String(at).padStart(3, "0")}`);
  await call("MSET", ...names.flatMap((name) => [name, `value of ${name}`]));
  const page = await open(t, "/");
  await page.getByLabel("Type").selectOption("string");
  await search(page, "{kept}*");
  await click(page, "Next keys", "#keys");
  await click(page, "{kept}150", "#value");
  const isRestored = async () => {
    await shows(page, "#keys", "Showing 101 to 200.");
    for (const part of ["#value", "#copies"]) await shows(page, part, "value of {kept}150");
    assert.equal(await page.getByLabel("Key or pattern").inputValue(), "{kept}*");
    assert.equal(await page.getByLabel("Type").inputValue(), "string");
  };
  const link = page.url();
  await page.reload().then(isRestored);
  await checkLayout(page, "search");
  await page.getByRole("link", { name: "API" }).click();
  await page.goBack().then(isRestored);
  await search(page, "{kept}00?");
  await page.goBack().then(isRestored);
  await page.goBack();
  await page.locator("#value h3").waitFor({ state: "detached" });
  await page.goBack();
  await shows(page, "#keys", "Showing 1 to 100.");
  await page.goto(link).then(isRestored);
  await page.getByRole("link", { name: "Keys" }).click().then(isRestored);
});

test("keys and elements are paged by keyboard", async (t) => {
  const names = Array.from({ length: 350 }, (_, at) => `{paged}${String(at).padStart(3, "0")}`);
  await call("MSET", ...names.flatMap((name) => [name, ""]));
  await call("DEL", names[301]);
  await call("RPUSH", names[301], ...names);
  const page = await open(t, "/");
  const press = async (/** @type {string[]} */ ...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  await search(page, "{paged}*");
  await press("Tab", "Tab");
  for (const first of [101, 201, 301]) {
    await shows(page, ":focus", /^Next keys$/);
    await press("Enter");
    await shows(page, "#keys", `Showing ${first} to`);
  }
  await shows(page, ":focus", /^Previous keys$/);
  await press("Shift+Tab", "End", "Home", "ArrowDown", "Enter");
  await shows(page, "#value", "350 items");
  await page.getByText("Next elements").focus();
  for (const first of [51, 101]) {
    await press("Enter");
    await shows(page, "#value", `Showing ${first} to`);
    await shows(page, ":focus", /^Next elements$/);
  }
  await call("RPUSH", names[301], "more");
  await shows(page, "#value", "351 items. Showing 101 to 150.");
  await shows(page, ":focus", /^Next elements$/);
});

test("the command box asks before it deletes everything", async (t) => {
  const page = await open(t, "/");
  await run(page, "SELECT 8");
  await run(page, "SET kept 1");
  // A question that has no listener is answered with no.
  for (const line of ["flushdb", "FLUSHALL ASYNC", "SWAPDB 7 8", "function flush", `EVAL "redis.call('flushdb')" 0`]) {
    assert.equal(await run(page, line), "The command was not run.");
  }
  assert.equal(await run(page, "DBSIZE"), "(integer) 1");
  page.once("dialog", (question) => (/database 8/.test(question.message()) ? question.accept() : question.dismiss()));
  assert.equal(await run(page, "FLUSHDB"), "OK");
  assert.equal(await run(page, "DBSIZE"), "(integer) 0");
});

test("any key of any database can be opened", async (t) => {
  const keys = { '""': "", "..": "..", "\\xff\\x00": "data:;base64,/wA=", "\\\\xff%2f?": "\\xff%2f?" };
  const operations = Object.values(keys).map((key) => ({ op: "put", key, value: "data:;base64,w6T+" }));
  await fetch(`${REST_URL}/v1/batch?db=9`, { method: "POST", body: JSON.stringify({ operations }) });
  const page = await open(t, "/");
  await run(page, "SELECT 9");
  assert.equal(await run(page, "GET .."), '"ä\\xfe"');
  assert.match(await run(page, 'DEL "\\xff\\x00"'), /only be sent to database 0/);
  await page.locator("#browser").getByLabel("Database").fill("9");
  await search(page, "");
  for (const key of Object.keys(keys)) assert.deepEqual(await click(page, key, "#value"), [`0000  ${"c3a4 fe".padEnd(41)}...`]);
  assert.deepEqual(await search(page, "\\xff*"), ["\\xff\\x00|string|–"]);
});

test("the command box reads and answers like redis-cli", async (t) => {
  const page = await open(t, "/");
  for (const [line, reply] of [
    [`ECHO "${VALUE}"`, `"${VALUE}"`],
    ["ECHO 'it\\'s à \\n'", '"it\'s à \\\\n"'],
    ['set "box\\xff" "a/\\xfe\\n"', "OK"],
    ['GETSET "box\\xff" ""', '"a/\\xfe\\n"'],
    ["SET box 9007199254740992", "OK"],
    ["INCR box", "(integer) 9007199254740993"],
    [`EVAL "return {{1, 'a'}, {}, false}" 0`, '1) 1) (integer) 1\n   2) "a"\n2) (empty array)\n3) (nil)'],
    ['GET "box', "A quote is not closed, or no space follows it."],
    ["MULTI", "ERR 'multi' is not available over REST"],
  ]) {
    assert.equal(await run(page, line), reply);
  }
  await page.keyboard.press("ArrowUp");
  assert.equal(await page.getByLabel("Command").inputValue(), "MULTI");
  const [reply] = await Promise.all([run(page, "BLPOP box:none 0"), page.getByText("Stop waiting").click()]);
  assert.match(reply, /may have run/);
});

test("the command box explains commands", async (t) => {
  const page = await open(t, "/");
  assert.match(await run(page, "help"), /@hash .*@string/);
  assert.match(await run(page, "HELP getex"), /^GETEX key \[EX seconds \| .*\n {2}Returns/);
  assert.match(await run(page, "help client setname"), /^CLIENT SETNAME name\n.*$/);
  assert.match(await run(page, "help client"), /CLIENT ID\n[^]*see client-side caching\./);
  assert.match(await run(page, "help @hyperloglog"), /^PFADD key \[element \.\.\.\]\n[^]*PFMERGE/);
  assert.match(await run(page, "help <b>"), /no command "<b>"/);
});

test("another site or port cannot send commands", async (t) => {
  const page = await browser.newPage();
  t.after(() => page.close());
  const site = createServer((_, response) => response.setHeader("content-type", "text/html").end("<form method=post>"));
  await once(site.listen(0, "127.0.0.1").unref(), "listening");
  await call("DEL", "forged");
  const { port } = /** @type {import("node:net").AddressInfo} */ (site.address());
  const target = `${REST_URL}/incr/forged`;
  for (const host of ["localhost", "127.0.0.1"]) {
    await page.goto(`http://${host}:${port}`);
    await page.evaluate(async (action) => {
      const send = (/** @type {string} */ method) => fetch(action, { method, mode: "no-cors", credentials: "include" });
      await Promise.allSettled(["GET", "POST"].map(send));
      document.forms[0].action = action;
    }, target);
    await Promise.all([page.waitForURL(target), page.evaluate(() => document.forms[0].submit())]);
    assert.equal(await call("GET", "forged"), null, host);
  }
  site.close();
});

test("the tools have the permissions of the user who logged in", async (t) => {
  const page = await browser.newPage();
  page.setDefaultTimeout(90_000);
  await call("ACL", "SETUSER", "visitor", "reset", "on", ">pw", "~own:*", "+info", "+scan", "+get", "+set");
  await call("ACL", "SETUSER", "default", ">secret");
  t.after(async () => {
    const body = JSON.stringify([["ACL", "DELUSER", "visitor"], ["ACL", "SETUSER", "default", "nopass"]]);
    await fetch(`${REST_URL}/pipeline`, { method: "POST", headers: { authorization: "Bearer secret" }, body });
    await page.close();
  });
  await page.goto(REST_URL.replace("//", "//visitor:pw@"));
  assert.equal(await run(page, "SET own:1 kept"), "OK");
  assert.match(await run(page, "DEL own:1"), /NOPERM/);
  await page.getByLabel("Database").fill("1");
  assert.match(await run(page, "SET own:1 misplaced"), /NOPERM/);
  await page.getByLabel("Database").fill("0");
  await search(page, "own:*");
  assert.deepEqual(await click(page, "own:1", "#value"), ["kept"]);
  assert.deepEqual(await search(page, KEY), []);
});

test("a user who may only read some keys sees those, and learns why a login has ended", async (t) => {
  await call("MSET", "{shop}:1", "apples", "{shop}-secret", "pears");
  await call("ACL", "SETUSER", "shop", "reset", "on", ">pw", "%R~{shop}:*", "+@read");
  t.after(() => call("ACL", "DELUSER", "shop"));
  const page = await open(t, "/", { extraHTTPHeaders: { authorization: `Basic ${btoa("shop:pw")}` } });
  await shows(page, "#limited", "logged in as shop");
  assert.deepEqual(await search(page, ""), ["{shop}:1|string|–"]);
  assert.deepEqual(await click(page, "{shop}:1", "#value"), ["apples"]);
  await call("SET", "{shop}:1", "plums");
  await shows(page, "#value", "plums");
  assert.equal(await page.locator("#summary, #workers, #copies article").count(), 0);
  await checkLayout(page, "reader");

  await page.locator("#browser").getByLabel("Database").fill("1");
  assert.match((await search(page, "")).join(), /no permissions to run the 'select' command/);
  await call("ACL", "SETUSER", "shop", "+info");
  await shows(page, "h1", "Healthy");
  await call("ACL", "SETUSER", "shop", "-info");
  await page.locator("#summary").waitFor({ state: "detached" });

  await call("ACL", "SETUSER", "shop", "resetpass", ">other");
  await shows(page, "#stale", "the password has changed");
  assert.match(await run(page, "GET {shop}:1"), /the password has changed/);
  await checkLayout(page, "logged-out");
  await call("ACL", "SETUSER", "shop", ">pw");
  await page.locator("#stale").waitFor({ state: "hidden" });
  await page.reload();
  await shows(page, "#refusal", "no permissions to run the 'select' command");
  await checkLayout(page, "refused");
});

test("a key is looked up on a phone without script", async (t) => {
  const page = await open(t, "/", { ...PHONE, javaScriptEnabled: false, colorScheme: "dark" });
  await page.getByLabel("Key or pattern").fill(KEY);
  await page.getByRole("button", { name: "Search" }).click();
  await page.waitForURL(/key=/);
  assert.deepEqual(await page.locator("#copies pre").allTextContents(), [VALUE, VALUE, VALUE]);
  await checkLayout(page, "phone");
});

test("the docs open a route", async (t) => {
  for (const [name, options] of Object.entries({ docs: {}, "docs-phone": PHONE })) {
    const page = await open(t, "/docs", options);
    await page.getByText("Store a value").first().click();
    await shows(page, "details[open]", "If-Match");
    await shows(page, "pre", `curl ${REST_URL}/v1/kv/greeting`);
    await checkLayout(page, name);
  }
});

test("a stored page runs no script", async (t) => {
  assert.equal(await (await open(t, STORED)).title(), "");
});

const KILLS = { skip: !CLUSTER_DIR && "CLUSTER_DIR is not set" };

/** Starts `tercet serve` with a database of its own, for one test. @param {import("node:test").TestContext} t */
async function oneProcess(t) {
  const parent = mkdtempSync(`${tmpdir()}/tercet-page-`);
  // Under root, PostgreSQL runs as another user.
  chmodSync(parent, 0o711);
  const options = ["--workers=1", "--resp=127.0.0.1:0", "--rest=127.0.0.1:0", "--data-dir", `${parent}/data`];
  const child = spawn(TERCET, ["up", ...options], { stdio: ["ignore", "pipe", "ignore"] });
  const exited = once(child, "exit");
  t.after(async () => {
    child.kill();
    await exited;
    rmSync(parent, { recursive: true });
  });
  for await (const line of createInterface({ input: child.stdout })) {
    const rest = /^ready .*rest=(\S+)/.exec(line)?.[1];
    const node = (/** @type {string[]} */ ...words) => execFileSync(TERCET, ["node", ...words, ...options.slice(-2)]);
    if (rest) return { url: `http://${rest}`, node };
  }
  throw new Error("`tercet up` has ended before it was ready");
}

test("the page of one process says how full it is, and why it is down", KILLS, async (t) => {
  const { url, node } = await oneProcess(t);
  const page = await open(t, "/", {}, url);
  for (const tile of [/How full0 %.* of 3\.\d GB; at 100 %, writes/, /StandbyNone/, /Database[\d.]+ [µm]?s/, /VacuumNot held back/]) {
    await shows(page, "#tiles", tile);
  }
  await run(page, "SETRANGE photo 499999 x");
  await search(page, "photo");
  await shows(page, "#copies", "as it is stored");
  assert.doesNotMatch(await page.locator("#summary, #tiles, #browser, #about").allInnerTexts().then(String), /worker|\bring\b|partition|cluster/i);
  await run(page, "CONFIG SET maxmemory 2000000");
  await shows(page, "#tiles", /How full25 %500\.\d kB of 2\.0 MB/);
  await checkLayout(page, "one-process");

  node("kill", "w1-db");
  const cause = /cannot reach its PostgreSQL\. Check that the database runs/;
  await shows(page, "#stale", cause);
  const fresh = await open(t, "/?key=photo", {}, url);
  await shows(fresh, "#refusal", cause);
  await checkLayout(fresh, "one-process-down");
  node("start", "w1-db");
  await shows(fresh, "#value", "500,000 bytes");
  await page.locator("#stale").waitFor({ state: "hidden" });
});

test("a change of health shows although the banner is selected", KILLS, async (t) => {
  const page = await open(t, "/");
  await shows(page, "h1", "Healthy");
  await page.locator("main").selectText();
  for (const id of ["w1", "w2"]) node("kill", id);
  try {
    await shows(page, "h1", "Keys are unavailable");
    assert.equal(await page.title(), "Keys are unavailable · Tercet");
    await page.locator("h1").dblclick({ position: { x: 10, y: 10 } });
    await checkLayout(page, "no-quorum");
  } finally {
    for (const id of ["w1", "w2"]) node("start", id);
  }
  await shows(page, "h1", "Healthy");
});

test("the advice for a killed part works as it is shown", KILLS, async (t) => {
  const page = await open(t, "/");
  for (const id of ["w2", "w2-db"]) {
    await shows(page, "h1", "Healthy");
    node("kill", id);
    const command = await page.locator("#summary code", { hasText: `node start ${id} ` }).first().innerText();
    const advice = await page.locator("#summary").innerText();
    execSync(command, { cwd: "/" });
    assert.doesNotMatch(advice, /advertise/);
  }
  await shows(page, "h1", "Healthy");
});

test("an open page follows failures", KILLS, async (t) => {
  const page = await open(t, `/?key=${encodeURIComponent(KEY)}`);
  await shows(page, "h1", "Healthy");
  await checkLayout(page, "healthy");
  await page.getByLabel("Key or pattern").fill("half typed");

  node("kill", "w2");
  try {
    await shows(page, "#workers tr", /w2 MemberDown/);
    await shows(page, "h1", "Serving, but something has failed");
    await shows(page, "#tiles", /One more failure costs\s*1,024 partitions/);
    await shows(page, "#copies article", /w2 no answer/);
    assert.equal(await page.locator("#ring .down").count(), 3);
    await checkLayout(page, "worker-dead");
  } finally {
    node("start", "w2");
  }
  await shows(page, "h1", "Healthy");

  node("kill", "frontend");
  await shows(page, "#stale", "does not answer").finally(() => node("start", "frontend"));
  await page.locator("#stale").waitFor({ state: "hidden" });
  await shows(page, "h1", "Healthy");
  assert.equal(await page.getByLabel("Key or pattern").inputValue(), "half typed");
});
