// Keeps the parts of the page that are marked `data-live` up to date. The server renders them.
const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10000;

async function refresh() {
  // Not `location.href`: fetch refuses an address with a password in it.
  const response = await fetch(location.origin + location.pathname + location.search, {
    headers: { accept: "text/html" },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (!response.ok) throw new Error(response.statusText);
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  document.title = fresh.title;
  const selection = getSelection();
  for (const part of document.querySelectorAll("[data-live]")) {
    const next = fresh.getElementById(part.id);
    const isSelected = !selection.isCollapsed && selection.containsNode(part, true);
    if (next && !isSelected && !next.isEqualNode(part)) part.replaceChildren(...next.childNodes);
  }
}

async function keepFresh(warning) {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    if (!document.hidden) warning.hidden = await refresh().then(() => true, () => false);
  }
}

const warning = document.getElementById("stale");
if (warning) keepFresh(warning);
