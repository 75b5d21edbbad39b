// Describes elements as plain values, and updates the document to match them. Strings only ever become text nodes or attribute
// values. Elements are kept across updates, so focus, selection and scroll positions survive live changes.

/**
 * An element's attributes, and some special properties: `key` identifies an element among its
 * siblings, `vars` sets CSS variables, `after` runs after each update, and `onEVENT` is a listener.
 * @typedef {Record<string, any>} Props
 */
/** @typedef {VNode | string | number | boolean | null | undefined | Children} Child */
/** @typedef {Child[]} Children */

const SVG = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'path']);
const NOT_ATTRIBUTES = new Set(['key', 'vars', 'after', 'value']);
/** Links with any other scheme, such as `javascript:`, lose their target. */
const SAFE_HREF = /^(#|manual\/|https?:\/\/|blob:)/;

export class VNode {
  /**
   * @param {string} tag
   * @param {Props} props
   * @param {Children} children
   */
  constructor(tag, props, children) {
    this.tag = tag;
    this.props = props;
    this.children = children;
  }
}

/** @type {WeakMap<Node, {key: string, source: VNode | string}>} */
const mounted = new WeakMap();

/**
 * Describes an element, as in `h('a.button', {href}, 'Logs')`.
 * @param {string} selector A tag name and its classes.
 * @param {Props | Child} [first]
 * @param {Children} children
 */
export function h(selector, first, ...children) {
  const [tag, ...classes] = selector.split('.');
  const hasProps = typeof first === 'object' && first !== null && !(first instanceof VNode) && !Array.isArray(first);
  /** @type {Props} */
  const props = hasProps ? { ...first } : {};
  if (props.href && !SAFE_HREF.test(props.href)) delete props.href;
  if (props.class) classes.push(props.class);
  props.class = classes.join(' ') || undefined;
  return new VNode(tag, props, hasProps ? children : [/** @type {Child} */ (first), ...children]);
}

/**
 * Makes the children of an element match their description.
 * @param {Element} parent
 * @param {Children} children
 */
export function render(parent, children) {
  const existing = new Map([...parent.childNodes].map((node) => [mounted.get(node)?.key, node]));
  /** @type {Map<string, number>} */
  const repeats = new Map();
  const wanted = flatten(children, '', []).map(([name, source]) => {
    // Siblings with the same key would otherwise take each other's elements at every update.
    const repeat = repeats.get(name) ?? 0;
    repeats.set(name, repeat + 1);
    const key = `${repeat} ${name}`;
    return update(existing.get(key), key, source);
  });
  const kept = new Set(wanted);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();

  let cursor = parent.firstChild;
  for (const node of wanted) {
    // An element that moves loses the focus, so its siblings move around it instead.
    if (node === cursor || node.contains(document.activeElement)) cursor = node.nextSibling;
    else parent.insertBefore(node, cursor);
  }
}

/**
 * A child without a key is identified by its position. Omitted siblings count towards the position.
 * Keys are marked, so that the key 1 is not taken for the position 1.
 * @param {Children} children
 * @param {string} prefix
 * @param {[string, VNode | string][]} flat
 */
function flatten(children, prefix, flat) {
  children.forEach((child, index) => {
    if (Array.isArray(child)) flatten(child, `${prefix}${index}.`, flat);
    else if (child instanceof VNode) {
      const { key } = child.props;
      flat.push([`${prefix}${child.tag}${key === undefined ? `@${index}` : `:${key}`}`, child]);
    } else if (typeof child === 'number' || (typeof child === 'string' && child))
      flat.push([`${prefix}${index}`, String(child)]);
  });
  return flat;
}

/**
 * @param {ChildNode | undefined} node
 * @param {string} key
 * @param {VNode | string} source
 * @returns {ChildNode}
 */
function update(node, key, source) {
  const previous = node && mounted.get(node)?.source;
  if (node && previous === source) return node;
  if (typeof source === 'string') {
    node ??= document.createTextNode('');
    node.nodeValue = source;
  } else {
    node ??= SVG_TAGS.has(source.tag) ? document.createElementNS(SVG, source.tag) : document.createElement(source.tag);
    updateElement(/** @type {HTMLElement} */ (node), previous instanceof VNode ? previous.props : {}, source);
  }
  mounted.set(node, { key, source });
  return node;
}

/**
 * @param {HTMLElement} element
 * @param {Props} old
 * @param {VNode} vnode
 */
function updateElement(element, old, { props, children }) {
  for (const name of Object.keys({ ...old, ...props })) {
    const value = props[name];
    if (value === old[name] || NOT_ATTRIBUTES.has(name)) continue;
    if (name.startsWith('on')) Reflect.set(element, name, value ?? null);
    else if (name.startsWith('aria-') && typeof value === 'boolean') element.setAttribute(name, String(value));
    else if (value === undefined || value === null || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : value);
  }
  for (const [name, value] of Object.entries(props.vars ?? {})) element.style.setProperty(`--${name}`, value);
  render(element, children);
  // A field that the user is editing is only overwritten by a new value.
  const isEditing = element === document.activeElement && props.value === old.value;
  if ('value' in props && !isEditing && Reflect.get(element, 'value') !== props.value) {
    Reflect.set(element, 'value', props.value);
  }
  if (props.after) queueMicrotask(() => props.after(element));
}
