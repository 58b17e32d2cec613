// The script editor and its examples. Each example keeps its own edits, so choosing another one loses nothing.

import { byId, setAvailable } from "./dom.js";
import compareAndSet from "./examples/compare-and-set.lua";
import errors from "./examples/errors.lua";
import kvBasics from "./examples/kv-basics.lua";
import lock from "./examples/lock.lua";
import paging from "./examples/paging.lua";
import transaction from "./examples/transaction.lua";

const examples = Object.entries({
  "KV basics": kvBasics,
  "Paging": paging,
  "Compare and set": compareAndSet,
  "Lock with expiry": lock,
  "Transaction and watch": transaction,
  "Errors": errors,
}).map(([title, original]) => ({ title, original, draft: original, option: new Option(title) }));

const editor = byId("script");
const picker = byId("example");
const lineNumbers = byId("line-numbers");
const getExample = () => examples[picker.selectedIndex];

export const getScript = () => editor.value;

picker.append(...examples.map(({ option }) => option));
load(getExample().draft);
picker.addEventListener("change", () => load(getExample().draft));
byId("restore").addEventListener("click", () => load(getExample().original));
editor.addEventListener("input", recordEdit);
editor.addEventListener("scroll", () => (lineNumbers.scrollTop = editor.scrollTop));

function load(script) {
  editor.value = script;
  editor.setSelectionRange(0, 0);
  editor.scrollTo(0, 0);
  recordEdit();
}

function recordEdit() {
  const example = getExample();
  example.draft = editor.value;
  const isEdited = example.draft !== example.original;
  example.option.text = isEdited ? `${example.title} (edited)` : example.title;
  setAvailable(byId("restore"), isEdited);
  lineNumbers.textContent = example.draft.split("\n").map((_, index) => index + 1).join("\n");
}
