// The command box. Only its form runs a command, never the page's address.

const REPLIES_KEPT = 50;

/**
 * Says what a command would destroy, if the box should ask before it runs that command.
 * @param {Bytes[]} words @param {number} db
 */
function dangerOf(words, db) {
  const [name, second = ""] = words.slice(0, 2).map((word) => word.toUpperCase());
  /** @type {Record<string, string | undefined>} */
  const dangers = {
    FLUSHDB: `deletes every key of database ${db}`,
    FLUSHALL: "deletes every key of every database",
    SWAPDB: "exchanges all keys of two databases, for every client",
    "FUNCTION FLUSH": "deletes every function library",
    "SCRIPT FLUSH": "deletes every stored script",
    "ACL DELUSER": "deletes users, and closes their connections",
    "FT.DROPINDEX": "deletes the search index, and with DD all keys in it",
  };
  if (name === "EVAL" && /FLUSH(DB|ALL)/.test(second)) return "This script may delete every key.";
  const command = [name, `${name} ${second}`].find((candidate) => dangers[candidate]);
  return command && `${command} ${dangers[command]}.`;
}

/** Lays a reply out as redis-cli does. It may be cut off anywhere. @param {Bytes} resp */
function formatReply(resp) {
  /** The arrays around the next item. @type {{length: number, done: number}[]} */
  const open = [];
  const label = (/** @type {typeof open[0]} */ { length, done }) => `${done + 1}) `.padStart(`${length}) `.length);
  let [text, at] = ["", 0];
  for (let end; (end = resp.indexOf("\r\n", at)) >= 0; ) {
    const [kind, line] = [resp[at], resp.slice(at + 1, end)];
    const length = Number(line);
    at = end + 2;
    text += open.slice(-1).map(label).join("");
    if (kind === "*" && length > 0) {
      open.push({ length, done: 0 });
      continue;
    }
    if (kind === "+") text += readable(line);
    else if (kind === "-") text += `(error) ${readable(line)}`;
    else if (kind === ":") text += `(integer) ${line}`;
    else if (length < 0) text += "(nil)";
    else if (kind === "*") text += "(empty array)";
    else {
      const bytes = resp.slice(at, at + length);
      // Reports such as that of INFO keep their lines.
      const isReport = open.length === 0 && bytes.endsWith("\n") && bytes.slice(0, -1).includes("\n");
      text += isReport ? readable(bytes) : `"${escaped(bytes)}"`;
      at += length + 2;
    }
    for (let last; (last = open.at(-1)) && ++last.done === last.length; ) open.pop();
    text += `\n${" ".repeat(open.slice(0, -1).map(label).join("").length)}`;
  }
  return text.trimEnd();
}

/** @param {string} line */
async function run(line) {
  const [log, { db }, task] = [find("#replies"), view, new AbortController()];
  const waiting = element("p", button("Stop waiting", () => task.abort()));
  log.append(element("div", element("code", `${db ? `[${db}]` : ""}> ${line}`), waiting));
  if (log.childElementCount > REPLIES_KEPT) log.firstElementChild?.remove();
  log.scrollTop = log.scrollHeight;
  try {
    const words = wordsOf(line);
    if (/^(help|\?)$/i.test(words[0])) {
      waiting.replaceWith(element("pre", await helpOn(words.slice(1), task.signal)));
      return;
    }
    const danger = dangerOf(words, db);
    if (danger && !confirm(`${danger} Run it?`)) throw new Error("The command was not run.");
    const isSelect = /^select$/i.test(words[0]);
    const { bytes, isCut } = await send(words, isSelect ? 0 : db, task.signal);
    if (isSelect && bytes.startsWith("+")) {
      field("#browser", "db").valueAsNumber = Number(words[1]);
      chooseDatabase();
    }
    const note = isCut ? element("small", `Only the first ${SHOWN_BYTES / 1024} KiB are shown.`) : "";
    waiting.replaceWith(element(bytes.startsWith("-") ? "pre.error" : "pre", formatReply(isCut ? wholeCharacters(bytes) : bytes)), note);
  } catch (error) {
    // This is how fetch reports a lost connection.
    const isLost = error instanceof TypeError || task.signal.aborted;
    waiting.replaceWith(failure(isLost ? "No reply arrived. The command may have run." : error));
  } finally {
    log.scrollTop = log.scrollHeight;
  }
}

if (document.getElementById("console")) {
  const input = field("#console", "command");
  // The last line is the one being typed. They are not stored, because commands may hold secrets.
  const lines = [""];
  let at = 0;
  enable("#console", () => {
    if (!input.value.trim()) return;
    // One at a time, or a command could overtake the SELECT before it. A disabled button also blocks Enter.
    const submit = find("#console form button");
    if (document.activeElement === submit) input.focus();
    submit.toggleAttribute("disabled", true);
    run(input.value).finally(() => {
      submit.removeAttribute("disabled");
      refresh();
    });
    lines.splice(-1, 1, input.value, "");
    [at, input.value] = [lines.length - 1, ""];
  });
  input.addEventListener("keydown", (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || !(at + step in lines)) return;
    event.preventDefault();
    if (at === lines.length - 1) lines[at] = input.value;
    at += step;
    input.value = lines[at];
  });
}
