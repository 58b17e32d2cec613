// Helpers for the elements of the page.

export const byId = (id) => document.getElementById(id);

/** Creates an element. Strings among `children` become text, never HTML. */
export function create(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
}

export const createNote = (text) => create("p", { className: "note" }, text);

/** Marks a button as available or not. The attribute `disabled` would take the keyboard focus away. */
export function setAvailable(button, isAvailable) {
  button.setAttribute("aria-disabled", String(!isAvailable));
}
