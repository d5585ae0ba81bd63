// Describes elements, and updates the document in place, so that a poll keeps focus, selection and scroll position.
// Strings only ever become text nodes or attribute values: nothing here parses markup.

/**
 * @typedef {{tag: string, props: Record<string, any>, children: Item[]}} Description
 * @typedef {Description | string} Item
 * @typedef {Item | number | boolean | null | undefined | Content[]} Content Booleans and nulls render nothing.
 */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, {key: string, props: Record<string, any>}>} */
const rendered = new WeakMap();

/**
 * @param {string} tag
 * @param {Record<string, any>} props Attributes, handlers (`onclick`), and a `key` that identifies it among its siblings.
 * @param {Content[]} children
 * @returns {Description}
 */
export function h(tag, props = {}, ...children) {
    return { tag, props, children: items(children) };
}

/** @param {Element} parent @param {Content} content */
export function render(parent, content) {
    const focused = document.activeElement;
    updateChildren(parent, items([content]));
    // A row that moves loses the focus.
    if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true });
}

/** An absent child keeps its position as empty text, so that its siblings keep their elements. @param {Content[]} content */
function items(content) {
    return content.flat(Infinity).map(one => {
        if (one === null || one === undefined || typeof one === "boolean") return "";
        return typeof one === "object" ? one : String(one);
    });
}

/** @param {Element} parent @param {Item[]} children */
function updateChildren(parent, children) {
    const old = new Map([...parent.childNodes].map(node => [rendered.get(node)?.key, node]));
    let position = 0;
    const nodes = children.map(item => {
        const key = item.props?.key === undefined ? `${item.tag}@${position++}` : `${item.tag}=${item.props.key}`;
        const node = old.get(key) ?? create(parent, item);
        old.delete(key);
        update(node, key, item);
        return node;
    });
    const kept = new Set(nodes);
    [...parent.childNodes].filter(node => !kept.has(node)).forEach(node => node.remove());
    let next = parent.firstChild;
    for (const node of nodes) {
        if (node === next) next = next.nextSibling;
        else parent.insertBefore(node, next);
    }
}

/** @param {Element} parent @param {Item} item */
function create(parent, item) {
    if (typeof item === "string") return document.createTextNode("");
    return document.createElementNS(item.tag === "svg" ? SVG : parent.namespaceURI, item.tag);
}

/** @param {any} node @param {string} key @param {Item} item */
function update(node, key, item) {
    const before = rendered.get(node)?.props ?? {};
    rendered.set(node, { key, props: item.props ?? {} });
    if (typeof item === "string") {
        if (node.data !== item) node.data = item;
        return;
    }
    for (const name of Object.keys({ ...before, ...item.props })) {
        const value = item.props[name];
        if (name === "key" || value === before[name]) continue;
        if (name.startsWith("on")) node[name] = value ?? null;
        else if (value === undefined || value === null || value === false) node.removeAttribute(name);
        else node.setAttribute(name, value === true ? "" : value);
    }
    updateChildren(node, item.children);
}
