// Tells the engine which objects and arrays the function of an update has kept, and where they are now.
//
// JavaScript reads `1.0` as 1. The engine writes it back as a float only if it knows which stored item a new one is.
"use strict";

const { typeOf } = require("./checks.js");

/** @typedef {{ tables: unknown[], places: [number, string | number][] }} Tables */

const TABLE_TYPES = ["Array", "Object", "Map"];

/**
 * Numbers the tables of a value that can be encoded, as `Moves` of the engine describes. It does not look into a `Map`.
 *
 * @param {unknown} value
 * @returns {Tables}
 */
function tablesOf(value) {
  /** @type {Tables} */
  const { tables, places } = { tables: TABLE_TYPES.includes(typeOf(value)) ? [value] : [], places: [] };
  /** @type {(parent: number, key: string | number, member: unknown) => void} */
  const visit = (parent, key, member) => {
    if (!TABLE_TYPES.includes(typeOf(member))) return;
    tables.push(member);
    places.push([parent, key]);
  };
  for (let parent = 0; parent < tables.length; parent++) {
    const table = tables[parent];
    if (Array.isArray(table)) table.forEach((item, index) => visit(parent, index + 1, item));
    else if (typeOf(table) === "Object") Object.entries(Object(table)).forEach(([name, member]) => visit(parent, name, member));
  }
  return { tables, places };
}

/** @type {(before: Tables, after: Tables) => string} */
function encodeMoves(before, after) {
  const numbers = new Map(before.tables.map((table, number) => [table, number]));
  const same = after.tables.flatMap((table, number) => (numbers.has(table) ? [[number, numbers.get(table)]] : []));
  return JSON.stringify([before.places, after.places, same]);
}

module.exports = { encodeMoves, tablesOf };
