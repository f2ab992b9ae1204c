// Describes elements, and patches the page to match. Unchanged elements are reused, so focus,
// selection and scroll positions survive each poll. Strings always become text nodes.

const SVG = "http://www.w3.org/2000/svg";
const descriptions = new WeakMap();

/** `h("a.button", { href }, "Text")`. The properties are optional; `key` identifies a list item. */
export function h(selector, ...rest) {
  const hasProps = rest[0]?.constructor === Object && !rest[0].selector;
  const props = hasProps ? rest.shift() : {};
  return { selector, props, children: rest };
}

const identity = (item) => (item.selector ? `${item.selector} ${item.props.key ?? ""}` : "#text");

/** Makes the children of `parent` match the descriptions. */
export function patch(parent, children) {
  const items = [children].flat(Infinity).filter((item) => item || item === 0);
  const unused = new Map();
  for (const node of parent.childNodes) {
    const id = identity(descriptions.get(node) ?? "");
    if (!unused.has(id)) unused.set(id, []);
    unused.get(id).push(node);
  }
  const nodes = items.map((item) => unused.get(identity(item))?.shift() ?? create(item, parent));
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  nodes.forEach((node, index) => {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, items[index]);
  });
}

function create(item, parent) {
  if (!item.selector) return document.createTextNode("");
  const [tag] = item.selector.split(".");
  const isSvg = tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, tag) : document.createElement(tag);
}

function update(node, item) {
  if (!item.selector) {
    if (node.data !== String(item)) node.data = item;
    return;
  }
  const classes = [...item.selector.split(".").slice(1), item.props.class].filter(Boolean);
  const props = { ...item.props, class: classes.join(" ") || null };
  const before = descriptions.get(node)?.props ?? {};
  for (const name of new Set([...Object.keys(before), ...Object.keys(props)])) {
    if (name !== "key" && before[name] !== props[name]) setProp(node, name, props[name]);
  }
  descriptions.set(node, { selector: item.selector, props });
  // A custom element owns its children.
  if (!node.localName.includes("-")) patch(node, item.children);
}

function setProp(node, name, value) {
  if (name.startsWith("on") || name === "model") node[name] = value ?? null;
  // The content security policy forbids the `style` attribute, but not this interface.
  else if (name === "style") Object.entries(value ?? {}).forEach((it) => node.style.setProperty(...it));
  else if (value === false || value == null) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? "" : value);
}
