// Draws "What happened": a row for each event, a lane for each node and client, and the state after the selected event.
// `html.rs` writes the data. Text reaches the document only as text nodes.
// @ts-check

/** @typedef {[lane: string, name: string, value: string]} Change */
/** @typedef {[time: string, lane: string, text: string, flags: string, arrow: [string, string] | null, changes: Change[]]} Row */
/** @typedef {Map<string, Map<string, string>>} State The values of each lane, by their names. */

/** Rows in the document at a time. A run can have 30,000. */
const ROWS_MAX = 300;
const LOG_ENTRIES_MAX = 8;
/** Parts of the state that a card lists first. */
const ORDER = ["role", "term", "vote", "leader", "log", "committed", "applied", "synced"];
/** @type {Record<string, number>} */
const STEPS = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -1, ArrowDown: 1, PageUp: -20, PageDown: 20, Home: -Infinity, End: Infinity };
const LEGEND =
  "A circle marks who acts, and holds its term. A lane is thick for a leader or an open call, double for a candidate, " +
  "dotted in a pause, and dashed while down. Log entries are filled once committed, and dashed until synced.";

/** @type {(tag: string, className: string, ...children: (Node | string)[]) => HTMLElement} */
const element = (tag, className, ...children) => {
  const node = Object.assign(document.createElement(tag), { className });
  node.append(...children);
  return node;
};

/** @type {(text: string, onclick: () => void) => HTMLElement} */
const button = (text, onclick) => Object.assign(element("button", "", text), { onclick });

/** @type {(state: State, row: Row) => void} */
const apply = (state, row) => {
  for (const [lane, name, value] of row[5]) state.set(lane, (state.get(lane) ?? new Map()).set(name, value));
};

/** Sorts nodes before clients. @type {(a: string, b: string) => number} */
const byLane = (a, b) => Number(a.startsWith("c")) - Number(b.startsWith("c")) || a.localeCompare(b, "en", { numeric: true });

class Timeline {
  /** @param {HTMLElement} section @param {number} number */
  constructor(section, number) {
    this.id = `event-${number}-`;
    /** @type {Row[]} */
    this.rows = JSON.parse(section.querySelector("script")?.textContent ?? "[]");
    this.all = this.rows.map((_, position) => position);
    const relevant = this.all.filter((position) => this.rows[position][3].includes("s"));
    this.relevant = relevant.length > 0 ? relevant : this.all;
    this.listed = this.relevant;
    this.position = this.listed.findLast((position) => this.rows[position][3].includes("g")) ?? this.listed[0];

    this.list = Object.assign(element("div", "events"), { tabIndex: 0, role: "listbox", ariaLabel: "Events" });
    this.panel = Object.assign(element("div", "state"), { tabIndex: 0, role: "region", ariaLabel: "State after the event" });
    this.counter = element("output", "");
    const toggle = Object.assign(document.createElement("input"), { type: "checkbox" });
    const filter = Object.assign(document.createElement("input"), { type: "search", placeholder: "Filter, such as n1 sync", ariaLabel: "Filter" });
    toggle.onchange = filter.oninput = () => {
      const words = filter.value.split(" ");
      const matches = (toggle.checked ? this.all : this.relevant).filter((at) => words.every((it) => String(this.rows[at]).includes(it)));
      this.counter.textContent = "No event matches";
      if (matches.length === 0) return;
      this.listed = matches;
      this.list.replaceChildren();
      this.select(this.listed.findLast((position) => position <= this.position) ?? this.listed[0]);
    };
    const kept = this.rows.filter((row) => !row[3].includes("o")).length;
    const total = Number(section.dataset.total);
    const label = element("label", "", toggle, kept < total ? ` Show ${kept} of all ${total} events` : ` Show all ${total} events`);
    const buttons = [button("← Previous", () => this.step(-1)), button("Next →", () => this.step(1))];
    section.append(
      element("div", "controls", ...buttons, this.counter, label, filter, element("small", "", "Arrow keys step through the events.")),
      element("div", "view", this.list, this.panel),
      element("small", "", LEGEND),
    );
    this.select(this.position);
  }

  /** @param {number} distance */
  step(distance) {
    const place = this.listed.indexOf(this.position) + distance;
    this.select(this.listed[Math.max(0, Math.min(place, this.listed.length - 1))]);
  }

  /** @param {number} position */
  select(position) {
    this.position = position;
    const place = this.listed.indexOf(position);
    if (!document.getElementById(this.id + position)) this.drawRows(Math.max(0, place - ROWS_MAX / 2));
    const row = /** @type {HTMLElement} */ (document.getElementById(this.id + position));
    this.list.querySelector("[aria-selected]")?.removeAttribute("aria-selected");
    row.ariaSelected = "true";
    this.list.setAttribute("aria-activedescendant", row.id);
    // `scrollIntoView` would also scroll the document away from the first parts.
    const least = row.offsetTop + row.offsetHeight + 48 - this.list.clientHeight;
    this.list.scrollTop = Math.min(Math.max(this.list.scrollTop, least), row.offsetTop - 72);
    this.counter.textContent = `Event ${place + 1} of ${this.listed.length}`;
    this.drawPanel();
  }

  /** @param {number} end @returns {State} */
  stateBefore(end) {
    const state = new Map();
    for (const row of this.rows.slice(0, end)) apply(state, row);
    return state;
  }

  /** @param {number} first Place in `listed` of the first row. */
  drawRows(first) {
    const positions = this.listed.slice(first, first + ROWS_MAX);
    const acting = positions.flatMap((position) => [this.rows[position][1], ...(this.rows[position][4] ?? [])]);
    const nodes = [...this.stateBefore(Infinity).keys()].filter((lane) => !lane.startsWith("c"));
    const lanes = [...new Set([...acting, ...nodes])].filter(Boolean).sort(byLane);
    const names = lanes.map((lane) => element("span", "lane", lane.replace("client ", "c")));
    this.list.style.setProperty("--lane", `${Math.max(30, ...names.map((name) => name.textContent.length * 9))}px`);
    this.list.replaceChildren(element("div", "row head", element("time", "", "time"), element("div", "lanes", ...names)));
    if (first > 0) this.list.append(button("Earlier events", () => this.select(this.listed[first - 1])));

    const state = new Map();
    let next = 0;
    for (const position of positions) {
      while (next <= position) apply(state, this.rows[next++]);
      const onclick = () => this.select(position);
      this.list.append(Object.assign(drawRow(this.rows[position], lanes, state), { id: this.id + position, role: "option", onclick }));
    }
    const later = this.listed[first + ROWS_MAX];
    if (later) this.list.append(button("Later events", () => this.select(later)));
  }

  drawPanel() {
    const [before, after] = [this.stateBefore(this.position), this.stateBefore(this.position + 1)];
    const [time, actor, text] = this.rows[this.position];
    const lanes = [...after.keys()].sort((a, b) => Number(b === actor) - Number(a === actor) || byLane(a, b));
    this.panel.replaceChildren(
      element("p", "", element("b", "", `After ${time}: `), `${actor} ${text}`),
      ...lanes.map((lane) => drawCard(lane, before.get(lane) ?? new Map(), after.get(lane) ?? new Map())),
    );
  }
}

/** @param {Row} row @param {string[]} lanes @param {State} state */
function drawRow([time, actor, text, flags, arrow, changes], lanes, state) {
  const cells = lanes.map((lane) => {
    const cell = element("span", "lane", lane === actor ? element("b", "dot", state.get(lane)?.get("term") ?? "") : "");
    cell.dataset.role = state.get(lane)?.get("role") ?? "";
    return cell;
  });
  if (arrow) {
    const [from, to] = arrow.map((lane) => lanes.indexOf(lane));
    const line = element("i", from < to ? "arrow" : "arrow back");
    line.style.cssText = `--left: ${Math.min(from, to)}; --width: ${Math.abs(from - to)}`;
    cells.push(line);
  }
  // A crash removes most of the state, which only the panel lists. A key, such as `left/a0`, is news when it goes.
  const news = changes.filter(([lane, name, value]) => lane === actor && (value || name.includes("/")) && !lane.startsWith("client"));
  const summary = element("small", "", news.map(([, name, value]) => `${name}: ${value || "gone"}`).join(" · "));
  return element(
    "div",
    `row ${flags.includes("g") ? "guilty" : ""} ${flags.includes("f") ? "fault" : ""}`,
    element("time", "", time),
    Object.assign(element("div", "lanes", ...cells), { ariaHidden: "true" }),
    element("div", "text", element("span", "", `${actor} ${text}`), summary),
  );
}

/** @param {string} lane @param {Map<string, string>} before @param {Map<string, string>} after */
function drawCard(lane, before, after) {
  const list = element("dl", "");
  for (const name of new Set([...ORDER, ...after.keys()])) {
    const [old, value] = [before.get(name) ?? "", after.get(name) ?? ""];
    if (!old && !value) continue;
    const change = old && old !== value ? [element("del", "", old), " → "] : [];
    list.append(element("dt", "", name), element("dd", old === value ? "" : "changed", ...change, value || "–"));
  }
  const [last, committed, synced] = ["log", "committed", "synced"].map((name) => parseInt(after.get(name) ?? ""));
  const log = element("div", "log");
  for (let index = Math.max(1, last - LOG_ENTRIES_MAX + 1); index <= last; index++) {
    log.append(element("span", `${index <= committed ? "committed" : ""} ${index > synced ? "" : "synced"}`, String(index)));
  }
  return element("div", "card", element("h3", "", lane), log, list);
}

const sections = /** @type {HTMLElement[]} */ ([...document.querySelectorAll(".happened")]);
const timelines = sections.map((section, number) => new Timeline(section, number));

document.addEventListener("keydown", (event) => {
  if (document.activeElement?.matches("[type=search]")) return;
  const focused = timelines[sections.findIndex((section) => section.contains(document.activeElement))];
  const timeline = focused ?? timelines.find(({ list }) => list.getBoundingClientRect().bottom > 0);
  // Outside the list, the other keys scroll the document as usual.
  const isOurs = event.key === "ArrowLeft" || event.key === "ArrowRight" || document.activeElement === timeline?.list;
  if (!timeline || !isOurs || !(event.key in STEPS) || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  timeline.list.focus();
  timeline.step(STEPS[event.key]);
});
