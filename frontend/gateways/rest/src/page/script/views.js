// Shows bytes in the form that suits them: as text, as indented JSON, or in hexadecimal.

const CELL_BYTES = 1000;
/** A cell with more characters is folded to two lines until the user asks for more. */
const CELL_UNFOLDED_CHARS = 100;
const DUMP_LINE_BYTES = 16;
/** JSON that is nested more deeply is not indented further, which keeps the text from growing quadratically. */
const INDENT_LEVELS_MAX = 16;

/** @type {(count: number, noun: string) => string} */
const counted = (count, noun) => `${grouped(count)} ${noun}${count === 1 ? "" : "s"}`;

/** Writes a size as the server does, such as `171 B` or `1.2 MB`. @param {number} bytes */
function sizeOf(bytes) {
  const power = Math.min(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 4);
  return `${(bytes / 1000 ** power).toFixed(power > 0 ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @type {(bytes: Bytes, show: (bytes: Bytes) => string) => string} */
const shortened = (bytes, show) => (bytes.length > CELL_BYTES ? `${show(wholeCharacters(bytes.slice(0, CELL_BYTES)))}…` : show(bytes));

/**
 * Whether bytes are not text: they are not UTF-8, or hold a control character other than white space.
 * @param {Bytes} bytes @param {boolean} isCut Whether they may end in the middle of a character.
 */
function isBinary(bytes, isCut) {
  const text = textOf(isCut ? wholeCharacters(bytes) : bytes);
  return text === null || /(?![\t\n\r\x80-\x9f])\p{Cc}/u.test(text);
}

/** Lays bytes out as xxd does: offset, hexadecimal, and printable characters. @param {Bytes} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += DUMP_LINE_BYTES) {
    const line = bytes.slice(at, at + DUMP_LINE_BYTES);
    const digits = hex("", line).replace(/.{4}/g, "$& ").padEnd(DUMP_LINE_BYTES * 2.5);
    lines.push(`${at.toString(16).padStart(4, "0")}  ${digits} ${line.replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

/** Indents JSON without parsing it, so long numbers keep their digits and the text may be cut off. @param {Bytes} json */
function indented(json) {
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(Math.max(depth, 0), INDENT_LEVELS_MAX))}`;
  return json.replace(/"(?:\\.|[^"\\])*"?|\[\s*\]|\{\s*\}|[[\]{},:]|\s+/gs, (token) => {
    if (token === "[" || token === "{") depth += 1;
    else if (token === "]" || token === "}") depth -= 1;
    if (/^[[{,]$/.test(token)) return token + lineBreak();
    if (/^[\]}]$/.test(token)) return lineBreak() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/** Whether a string holds a JSON object or array. @param {Bytes} bytes */
function holdsJson(bytes) {
  try {
    return /^\s*[[{]/.test(bytes) && Boolean(JSON.parse(bytes));
  } catch {
    return false;
  }
}

/**
 * Shows a whole value, or its beginning.
 * @param {Bytes} bytes @param {number} size The length of the whole value. @param {boolean} isJson
 */
function valueView(bytes, size, isJson) {
  const [shown, isCut] = [bytes.slice(0, SHOWN_BYTES), size > SHOWN_BYTES];
  /** @type {(name: string, text: string, form: string) => HTMLElement[]} */
  const view = (name, text, form) => {
    const cut = isCut ? ` Only the first ${SHOWN_BYTES / 1024} KiB are shown.` : "";
    const length = size === Infinity ? "A long value" : counted(size, "byte");
    return [element(name, text), element("small", `${length}${form}.${cut}`)];
  };
  const text = isCut ? wholeCharacters(shown) : shown;
  if (isJson || holdsJson(text)) return view("pre.scroll", readable(indented(text)), " of JSON, indented here");
  if (isBinary(shown, isCut)) return view("pre.scroll.dump", hexDump(shown), ", in hexadecimal");
  return view("pre.scroll", readable(text), "");
}

/** Shows an element of a collection in a few lines, so that it leaves room for the others. @param {string} json */
function cellView(json) {
  // Only the beginning is converted, since an element may have many megabytes. Base64 comes in groups of four.
  const bytes = bytesOfJson(json.slice(0, DATA_URL.length + 4 * CELL_BYTES));
  const size = json.startsWith(DATA_URL) ? atob(json.slice(DATA_URL.length)).length : new Blob([json]).size;
  const isHex = isBinary(bytes.slice(0, CELL_BYTES), size > CELL_BYTES);
  const plain = shortened(bytes, isHex ? (start) => hex(" ", start).trim() : readable);
  const [text, note] = [element("code", plain), element("small", counted(size, "byte"), isHex ? ", in hexadecimal " : " ")];
  if (plain.length <= CELL_UNFOLDED_CHARS && plain.split("\n").length <= 2) return isHex ? element("div", text, note) : text;
  const unfolded = !isHex && holdsJson(bytes) ? readable(indented(bytes)) : plain;
  const more = button("more", () => {
    [text.textContent, more.textContent] = text.classList.toggle("folded") ? [plain, "more"] : [unfolded, "less"];
  });
  text.classList.add("folded");
  note.append(more);
  return element("div", text, note);
}
