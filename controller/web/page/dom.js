// Builds DOM elements from descriptions. Text always becomes text nodes, so a volume name can never
// be interpreted as markup.

const SVG = new Set(["svg", "path"]);

/** Describes an element: `h("a.quiet", { href }, "text")`. Attributes are optional; `false`, `null` and `undefined` are skipped. */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const attributes = rest[0]?.constructor === Object && !rest[0].tag ? rest.shift() : {};
  return { tag, attributes: { ...attributes, class: classes.join(" ") || null }, children: rest };
}

const present = (value) => value !== false && value != null;

/** Renders `children` into `parent`. Only differences are applied, so focus, selection and transitions survive an update. */
export function render(parent, children) {
  const wanted = [children].flat(Infinity).filter(present);
  wanted.forEach((child, index) => {
    let node = parent.childNodes[index];
    if (!node || node.localName !== child.tag) {
      const created = create(child.tag);
      if (node) node.replaceWith(created);
      else parent.append(created);
      node = created;
    }
    if (child.tag) update(node, child);
    else if (node.data !== String(child)) node.data = child;
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function create(tag) {
  if (!tag) return new Text();
  return SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
}

const applied = new WeakMap();

function update(element, { attributes, children }) {
  const before = applied.get(element) ?? {};
  for (const name of Object.keys({ ...before, ...attributes })) {
    const value = attributes[name];
    if (value === before[name]) continue;
    if (name.startsWith("on")) element[name] = value;
    // The content security policy forbids the style attribute, but not the property.
    else if (name === "style") element.style.cssText = value ?? "";
    else if (present(value)) element.setAttribute(name, value);
    else element.removeAttribute(name);
  }
  applied.set(element, attributes);
  render(element, children);
}

/** A section with a heading, something beside the heading, and content. */
export const section = (title, beside, ...content) => h("section", h("div.head", h("h2", title), beside), content);

/** The placeholder for an empty list. */
export const empty = (text) => h("p.card.empty", text);

/** A table that scrolls sideways on narrow screens. Each head is a string or a `th`. */
export const table = (heads, rows) =>
  h("div.card.scrolls", h("table", h("thead", h("tr", heads.map((head) => (head.tag ? head : h("th", head))))), h("tbody", rows)));

/** A bar filled to the fraction `part`, from 0 to 1. */
export const bar = (role, label, part) =>
  h("div.bar", { role, "aria-label": label, "aria-valuenow": Math.round(100 * part) }, h("i", { style: `width:${100 * part}%` }));

/** The first cell of a row. Names can be of any length, so it wraps instead of pushing the other columns away. */
export const named = (...content) => h("th.name", { scope: "row" }, content);

/** A button that shows more of `all`, if the page has not reached its end. */
export const more = (state, all) =>
  all.length > state.rows && h("button.more", { onclick: () => state.set({ rows: state.rows * 2 }) }, `Show more of ${all.length.toLocaleString("en")}`);
