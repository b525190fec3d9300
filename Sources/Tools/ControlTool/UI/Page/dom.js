// Builds and updates elements. Strings only ever become text nodes, because names come from images and peers.
import { number } from "./format.js";

export const find = (selector) => document.querySelector(selector);

/** Spells out control and direction characters, with which one name could pass for another. */
const visible = (text) => String(text).replace(/[\p{Cc}\p{Cf}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

function fill(element, { onclick = null, ...attributes }, children) {
  element.onclick = onclick;
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined) element.setAttribute(name, value);
  }
  for (const child of children.flat(Infinity)) {
    if (child || child === 0) element.append(child instanceof Node ? child : visible(child));
  }
  return element;
}

export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Updates the content of `parent` in place, so that focus, selection and open details survive a refresh. */
export function render(parent, ...children) {
  patchChildren(parent, html("div", {}, children));
}

function patchChildren(parent, model) {
  const wanted = [...model.childNodes];
  const present = [...parent.childNodes];
  present.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => (present[index] ? patch(present[index], node) : parent.append(node)));
}

function patch(node, model) {
  if (node.nodeName !== model.nodeName) {
    node.replaceWith(model);
  } else if (node instanceof Text) {
    if (node.data !== model.data) node.data = model.data;
  } else {
    for (const name of node.getAttributeNames()) {
      if (name !== "open" && !model.hasAttribute(name)) node.removeAttribute(name);
    }
    for (const { name, value } of model.attributes) {
      if (node.getAttribute(name) !== value) node.setAttribute(name, value);
    }
    node.onclick = model.onclick;
    patchChildren(node, model);
  }
}

export const note = (...text) => html("small", {}, text);
export const empty = (text) => html("p", { class: "empty" }, text);
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** A horizontal bar. `length` and `start` are fractions of its track. */
export function bar(tone, length, start = 0) {
  const width = length > 0 ? Math.max(100 * length, 0.5) : 0;
  return svg("svg", { class: "bar", height: 8, "aria-hidden": true },
    svg("rect", { class: "track", width: "100%", height: 8, rx: 2 }),
    svg("rect", { class: tone, x: `${Math.min(100 * start, 100 - width)}%`, width: `${width}%`, height: 8, rx: 2 }));
}

/** A collapsed list of [name, value] pairs. */
export function details(summary, pairs, footnote) {
  const item = ([name, value]) => html("li", {}, html("span", {}, name), html("span", {}, value));
  return html("details", {}, html("summary", {}, summary), html("ul", {}, pairs.map(item)), footnote);
}

/** A column is `{ title, style, cell(row) }`, where `style` is a CSS class. */
export function table(columns, rows) {
  const header = (column) => html("th", { scope: "col", class: column.style, "aria-sort": column.order }, column.title);
  const line = (row) => html("tr", {}, columns.map((column) => html("td", { class: column.style }, column.cell(row))));
  return html("div", { class: "scroll" },
    html("table", {}, html("thead", {}, html("tr", {}, columns.map(header))), html("tbody", {}, rows.map(line))));
}

const collator = new Intl.Collator("en", { numeric: true });

/** Names sort in ascending order, and numbers in descending order. */
export const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : b - a);

/** A section's table, one page at a time. Its search box matches `text(row)`; columns with `key(row)` are sortable. */
export class PagedTable {
  #options;
  #search;
  #rows = [];
  #page = 0;
  #sorted;
  #direction = 1;

  /** `options` is `{ section, columns, pageSize, whenEmpty, text }`. */
  constructor(options) {
    this.#options = options;
    this.#search = find(`${options.section} input`);
    this.#search?.addEventListener("input", () => this.#turnTo(0));
  }

  show(rows = this.#rows) {
    this.#rows = rows;
    this.#turnTo(this.#page);
  }

  #turnTo(page) {
    const { section, columns, pageSize, whenEmpty, text } = this.#options;
    const terms = this.#search?.value.toLowerCase().match(/\S+/g) ?? [];
    const rows = this.#rows.filter((row) => terms.every((term) => text(row).toLowerCase().includes(term)));
    if (this.#sorted) rows.sort((a, b) => this.#direction * compare(this.#sorted.key(a), this.#sorted.key(b)));
    this.#page = Math.max(0, Math.min(page, Math.ceil(rows.length / pageSize) - 1));
    const start = this.#page * pageSize;
    const end = Math.min(start + pageSize, rows.length);
    render(find(`${section} .content`),
      rows.length > 0
        ? table(columns.map((column) => this.#sortable(column)), rows.slice(start, end))
        : empty(this.#rows.length > 0 ? "Nothing matches the filter." : whenEmpty),
      rows.length > pageSize && this.#pager(start, end, rows.length));
  }

  #sortable(column) {
    if (!column.key) return column;
    const onclick = () => {
      this.#direction = this.#sorted === column ? -this.#direction : 1;
      this.#sorted = column;
      this.#turnTo(0);
    };
    const isName = typeof column.key(this.#rows[0]) === "string";
    const order = isName === (this.#direction === 1) ? "ascending" : "descending";
    const title = html("button", { onclick }, column.title);
    return { ...column, title, order: this.#sorted === column ? order : undefined };
  }

  #pager(start, end, total) {
    // The `disabled` attribute would drop the keyboard focus on the last page.
    const button = (label, step, isAtEnd) =>
      html("button", { "aria-disabled": isAtEnd, onclick: () => this.#turnTo(this.#page + step) }, label);
    return html("div", { class: "footer pager" },
      note(`${number(start + 1)}–${number(end)} of ${number(total)}`),
      button("Previous", -1, start === 0),
      button("Next", 1, end === total));
  }
}
