/** Builds a table that the user can sort by any column. Until then, its items keep the order in which they arrive. */

import { rankedTable } from "../../data/ranking.js";
import { h, replace } from "../../lib/dom.js";

/** @typedef {Record<string, any>} Item */

/**
 * @typedef {object} SortableColumn
 * @property {string} title
 * @property {string} class
 * @property {(item: Item) => number | string | null} value The value by which the column is sorted. Null is last.
 * @property {(item: Item) => import("../../lib/dom.js").Child} cell
 */

/** @param {import("./tables.js").LoadTable} definition */
export function sortableTable({ title, columns, empty, identify }) {
  const table = rankedTable(title, columns, empty);
  const headings = [...table.element.querySelectorAll("th")];
  /** @type {Item[]} */
  let items = [];
  /** @type {SortableColumn | undefined} */
  let sorted;
  let descends = false;

  /**
   * Numbers start with the largest, and names with the first. A second click reverses the order.
   * @param {SortableColumn} column
   */
  function sortBy(column) {
    descends = column === sorted ? !descends : items.some((item) => typeof column.value(item) === "number");
    sorted = column;
    for (const [index, heading] of headings.entries()) {
      heading.ariaSort = columns[index] !== column ? null : descends ? "descending" : "ascending";
    }
    show(items);
  }

  /**
   * @param {Item} first
   * @param {Item} second
   */
  function compare(first, second) {
    const [a, b] = [first, second].map((item) => sorted?.value(item) ?? null);
    if (a === b) return 0;
    if (a === null || b === null) return a === null ? 1 : -1;
    return (a < b ? -1 : 1) * (descends ? -1 : 1);
  }

  /** @param {Item[]} latest */
  function show(latest) {
    items = latest;
    /** @param {Item} item */
    const row = (item) => ({ id: JSON.stringify(identify(item)), cells: columns.map(({ cell }) => cell(item)) });
    table.show([...items].sort(compare).map(row));
  }

  for (const [index, column] of columns.entries()) {
    replace(
      headings[index],
      h("button", { type: "button", class: "load-sort", onclick: () => sortBy(column) }, column.title),
    );
  }
  return { element: table.element, show };
}
