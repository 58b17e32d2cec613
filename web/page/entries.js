// Shows the previews from `previews.lua` as tables.

import { byId, create, createNote } from "./dom.js";

const UNITS = [["d", 86_400], ["h", 3600], ["min", 60]];

const container = byId("entries");
let shownJson;

export function showEntries(entries) {
  // Unchanged tables stay in place, so that the user can select their text.
  const json = JSON.stringify(entries);
  if (json !== shownJson) container.replaceChildren(...createGroups(entries));
  shownJson = json;

  for (const cell of container.querySelectorAll("[data-expires-at]")) {
    const text = formatTimeLeft(cell.dataset.expiresAt - Date.now() / 1000);
    if (cell.textContent !== text) cell.textContent = text;
  }
}

export function showEntriesError({ message }) {
  container.replaceChildren(createNote(`Cannot read the entries: ${message}`));
  shownJson = undefined;
}

function createGroups({ namespaces, omitted_namespaces: omitted, store }) {
  const groups = namespaces.map((namespace) => createGroup("KV namespace", "Metadata", namespace));
  if (omitted > 0) groups.push(createNote(`KV namespaces not shown: ${omitted}.`));
  if (groups.length === 0) groups.push(create("div", {}, create("h3", {}, "KV"), createNote("No entries.")));
  return [...groups, createGroup("Memory store", "Version", store)];
}

function createGroup(kind, detailLabel, { name, rows, has_more: hasMore }) {
  const heading = create("h3", {}, `${kind} `, create("code", {}, ...formatPreview(name)));
  if (rows.length === 0) return create("div", {}, heading, createNote("No entries."));

  const labels = ["Key", "Value", detailLabel, "Expires"];
  const table = create(
    "table",
    { ariaLabel: heading.textContent },
    create("thead", {}, create("tr", {}, ...labels.map((label) => create("th", { scope: "col" }, label)))),
    create("tbody", {}, ...rows.map((row) => createRow(labels, row))),
  );
  const notes = hasMore ? [createNote(`Only the first ${rows.length} entries are shown.`)] : [];
  return create("div", {}, heading, table, ...notes);
}

function createRow(labels, { key, value, detail, expires_at: expiresAt }) {
  const contents = [formatPreview(key), formatPreview(value), detail ? formatPreview(detail) : [], ["never"]];
  const cells = contents.map((content) => create("td", {}, ...content));
  cells.forEach((cell, index) => (cell.dataset.label = labels[index]));
  if (expiresAt !== undefined) cells.at(-1).dataset.expiresAt = expiresAt;
  return create("tr", {}, ...cells);
}

function formatPreview({ text, is_cut: isCut, bytes }) {
  const remark = (content) => create("span", { className: "note" }, content);
  if (text === "") return [remark("(empty)")];
  if (!isCut) return [text];
  return [text, remark(bytes ? `… (shortened from ${bytes.toLocaleString("en")} bytes)` : "… (shortened)")];
}

function formatTimeLeft(seconds) {
  const [unit, length] = UNITS.find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `in ${Math.max(1, Math.round(seconds / length)).toLocaleString("en")} ${unit}`;
}
