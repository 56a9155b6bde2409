// Builds elements and updates the page. Every string becomes a text node or an attribute, and is never parsed as HTML.

/** @typedef {Node | string | number | false | null | undefined | Children} Child */
/** @typedef {Child[]} Children */
/** @typedef {Partial<Pick<GlobalEventHandlers, (typeof HANDLERS)[number]>>} Handlers */
/**
 * `style` is set through the CSSOM, which the content security policy allows.
 * @typedef {Handlers & {style?: Record<string, string>} & Record<string, unknown>} Attributes
 */

const POINTER_HANDLERS = /** @type {const} */ (["onpointerdown", "onpointermove", "onpointerup", "onpointerleave"]);
const HANDLERS = /** @type {const} */ (["onclick", "onkeydown", "onsubmit", "onblur", ...POINTER_HANDLERS]);

/**
 * An HTML element. `name` may end in classes, as in `div.card.wide`.
 * @param {string} name @param {Attributes} [attributes] @param {Children} children
 */
export function html(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  return fill(document.createElement(tag), classes, attributes, children);
}

/** @param {string} name @param {Attributes} [attributes] @param {Children} children */
export function svg(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), classes, attributes, children);
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element @param {string[]} classes @param {Attributes} attributes @param {Children} children
 */
function fill(element, classes, { style = {}, ...plain }, children) {
  for (const [name, value] of Object.entries(plain)) {
    if (name.startsWith("on")) Object.assign(element, { [name]: value });
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  if (classes.length > 0) element.classList.add(...classes);
  for (const [name, value] of Object.entries(style)) element.style.setProperty(name, value);
  for (const node of nodes(children)) element.append(node);
  return element;
}

/** @param {Children} children @returns {Node[]} */
function nodes(children) {
  return children.flatMap((child) => {
    if (Array.isArray(child)) return nodes(child);
    if (child === false || child === null || child === undefined || child === "") return [];
    return [child instanceof Node ? child : document.createTextNode(String(child))];
  });
}

/**
 * Makes `parent` show `children`. Nodes are changed in place, so that focus, selection and scrolling stay.
 * @param {Element} parent @param {Children} children
 */
export function update(parent, ...children) {
  const wanted = nodes(children);
  const existing = [...parent.childNodes];
  existing.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, at) => (at < existing.length ? patch(existing[at], node) : parent.append(node)));
}

/** @param {ChildNode} old @param {Node} wanted */
function patch(old, wanted) {
  if (old instanceof Text && wanted instanceof Text) {
    if (old.data !== wanted.data) old.data = wanted.data;
  } else if (isElement(old) && isElement(wanted) && old.tagName === wanted.tagName && old.id === wanted.id) {
    for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()])) {
      const value = wanted.getAttribute(name);
      if (value === old.getAttribute(name)) continue;
      if (name === "style") old.style.cssText = wanted.style.cssText;
      else if (value === null) old.removeAttribute(name);
      else old.setAttribute(name, value);
      // Once the user has typed, a field no longer follows its attribute.
      if (name === "value" && old instanceof HTMLInputElement) old.value = value ?? "";
    }
    for (const name of HANDLERS) if (old[name] !== wanted[name]) Object.assign(old, { [name]: wanted[name] });
    update(old, [...wanted.childNodes]);
  } else {
    old.replaceWith(wanted);
  }
}

/** @param {Node} node @returns {node is HTMLElement | SVGElement} */
function isElement(node) {
  return node instanceof HTMLElement || node instanceof SVGElement;
}

/**
 * A submit handler that keeps the page, and passes the text of the form's fields to `use`.
 * @param {(field: (name: string) => string) => void} use @returns {(event: SubmitEvent) => void}
 */
export function submitted(use) {
  return (event) => {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
    use((name) => String(fields.get(name) ?? ""));
  };
}
