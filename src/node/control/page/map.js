// The map: one square for each machine, by rack or group. The squares shrink as the fabric grows.
//
// Thousands of elements take a second to lay out. So in the largest maps, running machines are a pattern in the
// background, and a cell's element joins the page only when it has something else to show.

import { barParts, byId, el, sign, withCode } from './dom.js';
import { NEEDS_PERSON, configuration, label, mainAddress } from './feed.js';
import { assignShades, shadeOf } from './shades.js';

/**
 * @typedef {import('./feed.js').Machine} Machine
 * @typedef {{search: string, state: string, by: string, colour: string, machine: string}} View
 * @typedef {{element: HTMLElement, machine: Machine, block: string, grid: HTMLElement, place: number}} Cell
 */

/** Most machines, name and usual columns of each size of squares. @type {[number, string, number][]} */
const SIZES = [[16, 'cards', 1], [200, 'large', 4], [1200, 'small', 8], [Infinity, 'tiny', 10]];
/** Pixels from one tiny square to the next, as in style.css. */
const PITCH = 7;
/** Characters that fit into a large square. */
const SHORT = 4;

const map = byId('map');
const collator = new Intl.Collator('en', { numeric: true });
/** The cells by the ids of their machines, in the order of the map. @type {Map<string, Cell>} */
const cells = new Map();
/** @type {WeakMap<EventTarget, Cell>} */
const cellAt = new WeakMap();
/** The cells and the columns of each grid of tiny squares. @type {WeakMap<EventTarget, {members: Cell[], columns: number}>} */
const tinyGrids = new WeakMap();
/** The width of the window for which the blocks were made. */
let arrangedFor = 0;
/** The id of the machine that the keyboard is at. */
let activeId = '';
/** The view and the colours that the cells show. */
let painted = '';

/**
 * @param {Machine} machine
 * @param {View} view
 */
function blockOf(machine, view) {
  if (machine.state === 'operator') return 'Operators';
  return (view.by === 'group' ? machine.groups?.join(', ') : machine.rack) ?? '';
}

/**
 * Returns what fits into a large square: a short name, else its number; else nothing.
 * @param {string} name
 */
function shortName(name) {
  return name.length <= SHORT ? name : /\d{1,4}$/.exec(name)?.[0];
}

/**
 * Whether short names tell all these machines apart.
 * @param {Machine[]} machines
 */
function haveShortNames(machines) {
  const names = machines.filter(({ state }) => state !== 'operator').map((machine) => shortName(label(machine)));
  return !names.includes(undefined) && new Set(names).size === names.length;
}

/** @param {Machine} machine */
function describe(machine) {
  return `${label(machine)}: ${machine.state}${machine.note ? `, ${machine.note}` : ''}`;
}

/**
 * Puts the element of a cell into the page.
 * @param {Cell} cell
 */
function attach({ element, grid, place }) {
  if (element.parentNode) return;
  const columns = tinyGrids.get(grid)?.columns;
  if (columns) element.style.gridArea = `${Math.floor(place / columns) + 1} / ${place % columns + 1}`;
  grid.append(element);
}

/**
 * Whether the pattern in the background shows a cell. It has whole rows only.
 * @param {Cell} cell
 * @param {View} view
 */
function isInPattern({ machine, grid, place }, view) {
  const tiny = tinyGrids.get(grid);
  if (!tiny || machine.state !== 'running' || view.colour !== 'state') return false;
  return place < tiny.members.length - tiny.members.length % tiny.columns;
}

/**
 * @param {Cell} cell
 * @param {View} view
 */
function paint(cell, view) {
  const { element, machine } = cell;
  const { state, image, percent } = machine;
  if (!isInPattern(cell, view)) attach(cell);
  element.className = `cell${NEEDS_PERSON.includes(state) ? ' needy' : ''}`;
  element.setAttribute('data-state', state);
  element.setAttribute('aria-label', describe(machine));
  if (view.colour === 'state') {
    element.removeAttribute('data-shade');
  } else {
    element.dataset.shade = shadeOf(machine, view.colour);
  }
  if (map.dataset.size === 'large') {
    element.textContent = (state !== 'operator' && map.dataset.names === 'short' && shortName(label(machine))) || label(machine);
  } else if (map.dataset.size === 'cards') {
    element.replaceChildren(
      el('b', {}, sign(state), label(machine)),
      el('p', {}, ...withCode(machine.note ?? state)),
      el('p', { class: 'dim' }, mainAddress(machine) ?? 'no address'),
      el('p', { class: 'dim' }, [image, machine.arch, machine.behind && 'behind'].filter(Boolean).join(', ')),
      el('p', { class: 'dim' }, configuration(machine)),
      percent ? el('div', { class: 'bar' }, ...barParts([[state, percent], ['', 100 - percent]])) : '',
    );
  }
}

/**
 * Makes the blocks and their cells.
 * @param {Map<string, Machine>} machines
 * @param {View} view
 */
function arrange(machines, view) {
  const [, size, usual] = SIZES.find(([limit]) => machines.size <= limit) ?? SIZES[0];
  const most = size === 'tiny' ? usual * Math.max(1, Math.floor(map.clientWidth / PITCH / usual)) : Infinity;
  arrangedFor = innerWidth;
  /** @type {Map<string, Machine[]>} */
  const blocks = new Map();
  for (const machine of machines.values()) {
    const name = blockOf(machine, view);
    if (!blocks.get(name)?.push(machine)) blocks.set(name, [machine]);
  }
  const rank = (/** @type {string} */ name) => ['', 'Operators'].indexOf(name);
  const all = document.createDocumentFragment();
  cells.clear();
  for (const [block, members] of [...blocks].sort(([a], [b]) => rank(a) - rank(b) || collator.compare(a, b))) {
    const title = block || (blocks.size > (blocks.has('Operators') ? 2 : 1) ? 'Others' : 'All');
    const grid = el('div', { class: 'cells' });
    const made = members.sort((a, b) => collator.compare(label(a), label(b))).map((machine, place) => {
      const cell = { element: el('div', { role: 'option' }), machine, block, grid, place };
      cells.set(machine.id, cell);
      cellAt.set(cell.element, cell);
      return cell;
    });
    const element = el('div', { class: 'block', role: 'group', 'aria-label': title }, el('h3', {}, title), grid);
    const isWide = members.length > 2 * usual * usual;
    const columns = Math.min(most, isWide ? usual * Math.round(Math.sqrt(3 * members.length) / usual) : usual);
    element.style.setProperty('--columns', String(columns));
    if (size === 'tiny') {
      tinyGrids.set(grid, { members: made, columns });
      element.style.setProperty('--rows', String(Math.floor(members.length / columns)));
    }
    all.append(element);
  }
  map.dataset.size = size;
  map.dataset.names = size !== 'large' || haveShortNames([...machines.values()]) ? 'short' : 'whole';
  map.replaceChildren(all);
  painted = '';
}

/**
 * Draws what has changed.
 * @param {Machine[]} shown the machines that the view selects
 * @param {View} view
 */
export function showMap(shown, view) {
  const machines = new Map(shown.map((machine) => [machine.id, machine]));
  const hasMoved = (/** @type {Machine} */ machine) => {
    const cell = cells.get(machine.id);
    return !cell || cell.block !== blockOf(machine, view) || cell.machine.name !== machine.name;
  };
  const isNew = cells.size !== machines.size || arrangedFor !== innerWidth || shown.some(hasMoved);
  if (isNew) arrange(machines, view);

  const wanted = JSON.stringify([view.colour, assignShades(shown, view.colour)]);
  for (const [id, cell] of cells) {
    const machine = machines.get(id) ?? cell.machine;
    if (painted !== wanted || machine !== cell.machine) {
      cell.machine = machine;
      paint(cell, view);
    }
  }
  painted = wanted;
  map.dataset.pattern = view.colour === 'state' ? 'plain' : 'none';
  if (isNew) activate(cells.get(activeId));
}

/** Returns the cells in the order of the map. */
export function shownCells() {
  return [...cells.values()];
}

/** @param {Cell | undefined} cell */
function activate(cell) {
  const before = cells.get(activeId)?.element;
  before?.removeAttribute('id');
  before?.removeAttribute('aria-selected');
  activeId = cell?.machine.id ?? '';
  if (cell) attach(cell);
  cell?.element.setAttribute('id', 'active');
  cell?.element.setAttribute('aria-selected', 'true');
  map.setAttribute('aria-activedescendant', cell ? 'active' : '');
}

/** @param {Cell | undefined} cell */
function showTip(cell) {
  const tip = byId('tip');
  tip.hidden = !cell || map.dataset.size === 'cards';
  if (!cell || tip.hidden) return;
  attach(cell);
  const { machine } = cell;
  const facts = [mainAddress(machine), machine.image, machine.arch, configuration(machine)];
  tip.replaceChildren(el('b', {}, ...withCode(describe(machine))), el('p', {}, facts.filter(Boolean).join(' · ')));
  const { left, top, bottom } = cell.element.getBoundingClientRect();
  tip.style.left = `${Math.max(4, Math.min(left, innerWidth - 310))}px`;
  tip.style.top = `${bottom + 80 < innerHeight ? bottom + 8 : top - tip.offsetHeight - 8}px`;
}

/**
 * Returns the first of `following` that is above or below `cell` in its block, or else in another block.
 * @param {Cell} cell
 * @param {Cell[]} following
 */
function inNextRow(cell, following) {
  const columns = tinyGrids.get(cell.grid)?.columns;
  const column = (/** @type {Cell} */ { element, place }) => (columns ? place % columns : element.offsetLeft);
  return following.find((other) => other.block !== cell.block || column(other) === column(cell)) ?? following[0];
}

/**
 * Returns the cell to which a key leads, if it is one that moves.
 * @param {string} key
 */
function cellAfter(key) {
  const all = shownCells();
  const place = all.findIndex((cell) => cell.machine.id === activeId);
  const [cell, before, after] = [all[place], all.slice(0, Math.max(0, place)).reverse(), all.slice(place + 1)];
  const inOtherBlock = (/** @type {Cell} */ other) => other.block !== cell?.block;
  switch (key) {
    case 'ArrowRight': return after[0] ?? cell;
    case 'ArrowLeft': return before[0] ?? all[0];
    case 'ArrowDown': return (cell ? inNextRow(cell, after) : all[0]) ?? cell;
    case 'ArrowUp': return (cell ? inNextRow(cell, before) : all[0]) ?? cell;
    case 'PageDown': return after.find(inOtherBlock);
    case 'PageUp': return before.find(inOtherBlock);
    case 'Home': return all[0];
    case 'End': return all.at(-1);
    default: return undefined;
  }
}

/**
 * Returns the cell under the mouse.
 * @param {MouseEvent} event
 */
function cellOf(event) {
  const tiny = event.target && tinyGrids.get(event.target);
  if (!tiny) return event.composedPath().map((target) => cellAt.get(target)).find(Boolean);
  return tiny.members.at(Math.floor(event.offsetY / PITCH) * tiny.columns + Math.floor(event.offsetX / PITCH));
}

/** @param {(id: string) => void} open shows a machine */
export function listenToMap(open) {
  map.addEventListener('mousemove', (event) => showTip(cellOf(event)));
  for (const name of ['mouseleave', 'blur']) map.addEventListener(name, () => showTip(undefined));
  map.addEventListener('focus', () => {
    if (!cells.has(activeId)) activate(shownCells()[0]);
  });
  map.addEventListener('click', (event) => {
    const cell = cellOf(event);
    if (!cell) return;
    activate(cell);
    open(activeId);
  });
  map.addEventListener('keydown', (event) => {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const next = cellAfter(event.key);
    if (next) {
      activate(next);
      next.element.scrollIntoView({ block: 'nearest' });
      showTip(next);
    } else if (activeId && (event.key === 'Enter' || event.key === ' ')) {
      open(activeId);
    } else {
      return;
    }
    event.preventDefault();
  });
}
