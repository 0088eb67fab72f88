// Builds elements. Every text becomes a text node: names and errors come from anybody on the switch.

/** @typedef {Node | string | false | null | undefined} Child */

/** The commands that the page offers. After its node has died, they come from another, which may be anybody's. */
const COMMAND = new RegExp('^(ssh root@([\\d.]+|[\\da-f]{1,4}:[\\da-f:]+) journalctl -u bootfabric|sudo bootfabric ('
  + 'status|upgrade|member ls|conflict ls|rollout status|'
  + '(explain|console|reboot|power on|power cycle|member admit|mark clear|config show|conflict keep) \\w[\\w.:-]*( --why| --network-boot)?|'
  + 'rollout (resume|back|finish|skip \\w[\\w.:-]*) --group @?[\\w.-]+))$');

/** The node's time in its latest answer, and the browser's. Neither clock need be correct. */
let latest = { node: 0, browser: Date.now() };
/** Whether the ages stand still, because the data is old. */
let isFrozen = false;

/** What each container shows, so that it is only rebuilt after a change. @type {WeakMap<Element, string>} */
const shownIn = new WeakMap();

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

/**
 * Sets attributes and appends children.
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, string | number>} attributes
 * @param {Child[]} children
 */
function complete(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  for (const child of children) if (child) element.append(child);
  return element;
}

/**
 * @param {keyof HTMLElementTagNameMap} tag
 * @param {Record<string, string | number>} attributes
 * @param {Child[]} children
 * @returns {HTMLElement}
 */
export function el(tag, attributes = {}, ...children) {
  return complete(document.createElement(tag), attributes, children);
}

/**
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Record<string, string | number>} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  return complete(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/**
 * Rebuilds a container if its data has changed. The keyboard's focus stays on the element with the same `data-key`.
 * @param {HTMLElement} container
 * @param {unknown} data
 * @param {() => Child[]} build
 */
export function fill(container, data, build) {
  const key = JSON.stringify(data);
  if (shownIn.get(container) === key) return;
  shownIn.set(container, key);
  const focused = container.contains(document.activeElement) && document.activeElement?.getAttribute('data-key');
  const scrolled = container.scrollTop;
  container.replaceChildren();
  complete(container, {}, build());
  if (scrolled) container.scrollTop = scrolled;
  const again = focused && container.querySelector(`[data-key="${CSS.escape(focused)}"]`);
  if (again instanceof HTMLElement) again.focus({ preventScroll: true });
}

/** @param {number} now the node's time */
export function setClock(now) {
  latest = { node: now, browser: Date.now() };
}

/** Returns the seconds since the latest answer. They include the time for which a phone has slept. */
export function silence() {
  return (Date.now() - latest.browser) / 1000;
}

/** @param {number} seconds */
export function duration(seconds) {
  /** @type {[number, string][]} */
  const units = [[86400, 'days'], [3600, 'h'], [60, 'min']];
  const [length, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, 's'];
  return `${Math.max(0, Math.floor(seconds / length))} ${unit}`;
}

/** @param {HTMLElement} time */
function showAge(time) {
  const text = duration(latest.node + (isFrozen ? 0 : silence()) - Number(time.dataset.since)) + time.dataset.suffix;
  if (time.textContent !== text) time.textContent = text;
  return time;
}

/**
 * Returns the time since a moment on the node's clock. `tick` keeps it current.
 * @param {number | null | undefined} since
 */
export function age(since, suffix = '') {
  return typeof since === 'number' ? showAge(el('time', { 'data-since': since, 'data-suffix': suffix })) : el('time');
}

/** @param {boolean} isOld whether the data is out of date */
export function tick(isOld) {
  isFrozen = isOld;
  for (const time of document.querySelectorAll('time')) if (time.dataset.since) showAge(time);
}

/** @param {string} text with `code` between backticks */
export function withCode(text) {
  return text.split('`').map((part, number) => (number % 2 ? el('code', {}, part) : part));
}

/** @param {string} state */
export function sign(state) {
  return el('span', { class: 'sign', 'data-state': state, 'aria-hidden': 'true' });
}

/**
 * Returns a bar of parts. One without a state is grey.
 * @param {[state: string, size: number][]} parts
 */
export function barParts(parts) {
  return parts.filter(([, size]) => size > 0).map(([state, size]) => {
    const part = el('i', state ? { 'data-state': state } : {});
    part.style.flex = `${size} 1 0`;
    return part;
  });
}

/**
 * Returns a button that copies a command line. The page itself changes nothing.
 * @param {import('./feed.js').Command} command
 */
export function commandButton({ purpose, line }) {
  if (!COMMAND.test(line)) return undefined;
  const [code, mark] = [el('code', {}, line), el('span', { 'aria-live': 'polite' }, 'Copy')];
  const button = el('button', { class: 'command', title: purpose, 'data-key': line }, code, mark);
  button.addEventListener('click', () => {
    // Browsers offer `navigator.clipboard` only over HTTPS and on loopback.
    getSelection()?.selectAllChildren(code);
    const isCopied = document.execCommand('copy');
    if (isCopied) getSelection()?.removeAllRanges();
    mark.textContent = isCopied ? 'Copied' : 'Press Ctrl-C';
    setTimeout(() => { mark.textContent = 'Copy'; }, 2000);
  });
  return button;
}

/** @param {import('./feed.js').Command[]} commands */
export function commandList(commands) {
  const known = commands.filter(({ line }) => COMMAND.test(line));
  const rows = known.map((command) => el('div', {}, el('p', {}, command.purpose), commandButton(command)));
  return rows.length > 0 && el('div', { class: 'commands' }, ...rows);
}
