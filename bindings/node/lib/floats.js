// Remembers which numbers of an object, array or Map were stored as whole floats, so that `1.0` is not written back as `1`.
"use strict";

/** @typedef {{ byKey: Map<unknown, number>, ofItems: Set<number> }} WholeFloats */

/** @type {WeakMap<object, WholeFloats>} */
const wholeFloats = new WeakMap();

/**
 * Unwraps the members of a container that are `Number` objects, and remembers them as whole floats. Returns its argument.
 *
 * @param {any} container
 */
function noteWholeFloats(container) {
  if (typeof container !== "object" || container === null || container instanceof Uint8Array) return container;
  const isArray = Array.isArray(container);
  /** @type {[any, unknown][]} */
  const members = isArray || container instanceof Map ? [...container.entries()] : Object.entries(container);
  const byKey = new Map(members.flatMap(([key, member]) => (member instanceof Number ? [[key, member.valueOf()]] : [])));
  if (byKey.size === 0) return container;

  // Items move, so a number counts at every position, unless the array has it as an integer too.
  const ofItems = new Set(isArray ? byKey.values() : []);
  for (const [, member] of members) if (typeof member === "number") ofItems.delete(member);
  for (const [key, float] of byKey) {
    if (container instanceof Map) container.set(key, float);
    else container[key] = float;
  }
  wholeFloats.set(container, { byKey, ofItems });
  return container;
}

/** @type {(container: any, key: unknown, member: unknown) => boolean} */
function isWholeFloat(container, key, member) {
  if (typeof member !== "number" || Object.is(member, -0)) return false;
  const floats = wholeFloats.get(container);
  return floats !== undefined && (floats.byKey.get(key) === member || floats.ofItems.has(member));
}

module.exports = { isWholeFloat, noteWholeFloats };
