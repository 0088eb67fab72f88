// The map: one square for each machine, by rack or group. The squares shrink as the fabric grows.
//
// Thousands of elements take a second to lay out. So in the largest maps, running machines are a pattern in the
// background, and a cell's element joins the page only when it has something else to show.

import { barParts, byId, el, fill, sign } from './dom.js';
import { NEEDS_PERSON, label, mainAddress } from './feed.js';

/**
 * @typedef {import('./feed.js').Machine} Machine
 * @typedef {{search: string, state: string, by: string, colour: string, machine: string}} View
 * @typedef {{element: HTMLElement, machine: Machine, block: string, matches: boolean, grid: HTMLElement,
 *   place: number}} Cell
 */

/** Most machines, name and usual columns of each size of squares. @type {[number, string, number][]} */
const SIZES = [[16, 'cards', 1], [200, 'large', 4], [1200, 'small', 8], [Infinity, 'tiny', 10]];
/** Pixels from one tiny square to the next, as in style.css. */
const PITCH = 7;
/** Images that get a colour of their own. */
const IMAGE_COLOURS = 4;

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
  return (view.by === 'group' ? machine.groups?.at(-1) : machine.rack) ?? '';
}

/**
 * @param {Machine} machine
 * @param {View} view
 */
function isMatch(machine, view) {
  if (view.state && machine.state !== view.state) return false;
  if (!view.search) return true;
  const { id, name, address, ipv6, rack, groups, image, arch, note } = machine;
  return [id, name, address, ipv6, rack, groups, image, arch, note].join('\n').toLowerCase().includes(view.search.trim().toLowerCase());
}

/**
 * Returns what fits into a square: a short name, else the end of a numbered one, else the beginning.
 * @param {string} name
 */
function shortName(name) {
  if (name.length <= 4) return name;
  return /\d/.test(name) ? /\d{1,4}$/.exec(name)?.[0] ?? name.slice(-4) : name.slice(0, 4);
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
  if (!tiny || machine.state !== 'running' || view.colour === 'image') return false;
  return place < tiny.members.length - tiny.members.length % tiny.columns;
}

/**
 * @param {Cell} cell
 * @param {View} view
 * @param {string[]} images those with colours, if the view shows them
 */
function paint(cell, view, images) {
  const { element, machine } = cell;
  const { state, image, percent } = machine;
  cell.matches = isMatch(machine, view);
  // While a filter is on, the pattern is faint.
  if (!isInPattern(cell, view) || (cell.matches && (view.search || view.state))) attach(cell);
  element.className = `cell${NEEDS_PERSON.includes(state) ? ' needy' : ''}${cell.matches ? '' : ' other'}`;
  element.setAttribute('data-state', state);
  element.setAttribute('aria-label', describe(machine));
  if (view.colour === 'image') {
    element.dataset.image = image ? String(Math.min(images.indexOf(image), IMAGE_COLOURS)) : '';
  } else {
    element.removeAttribute('data-image');
  }
  if (map.dataset.size === 'large') {
    element.textContent = state === 'operator' ? label(machine) : shortName(label(machine));
  } else if (map.dataset.size === 'cards') {
    element.replaceChildren(
      el('b', {}, sign(state), label(machine)),
      el('p', {}, machine.note ?? state),
      el('p', { class: 'dim' }, mainAddress(machine) ?? 'no address'),
      el('p', { class: 'dim' }, [image, machine.arch, machine.behind && 'behind'].filter(Boolean).join(', ')),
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
      const cell = { element: el('div', { role: 'option' }), machine, block, matches: true, grid, place };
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
  map.replaceChildren(all);
  painted = '';
}

/**
 * Counts the machines of each image, the most common first.
 * @param {Map<string, Machine>} machines
 */
function countImages(machines) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { image } of machines.values()) if (image) counts.set(image, (counts.get(image) ?? 0) + 1);
  return [...counts].sort(([, a], [, b]) => b - a);
}

/**
 * Draws what has changed.
 * @param {Map<string, Machine>} machines
 * @param {View} view
 */
export function showMap(machines, view) {
  const hasMoved = (/** @type {Machine} */ machine) => {
    const cell = cells.get(machine.id);
    return !cell || cell.block !== blockOf(machine, view) || cell.machine.name !== machine.name;
  };
  const isNew = cells.size !== machines.size || arrangedFor !== innerWidth || [...machines.values()].some(hasMoved);
  if (isNew) arrange(machines, view);

  const counts = view.colour === 'image' ? countImages(machines) : [];
  // An image keeps its colour while a rollout changes the counts.
  const common = counts.slice(0, IMAGE_COLOURS).sort(([a], [b]) => collator.compare(a, b));
  const images = [...common, ...counts.slice(IMAGE_COLOURS)].map(([image]) => image);
  const wanted = JSON.stringify([view.search, view.state, view.colour, images]);
  let matching = 0;
  for (const [id, cell] of cells) {
    const machine = machines.get(id) ?? cell.machine;
    if (painted !== wanted || machine !== cell.machine) {
      cell.machine = machine;
      paint(cell, view, images);
    }
    matching += Number(cell.matches);
  }
  painted = wanted;
  map.dataset.pattern = view.colour === 'image' ? 'none' : view.search || view.state ? 'faint' : 'plain';
  if (isNew) activate(cells.get(activeId));

  fill(byId('legend'), common, () => common.map(([image, count], number) =>
    el('span', {}, el('span', { class: 'sign', 'data-image': number }), `${image}: ${count}`)));
  const matches = view.search || view.state ? `${matching} of ${cells.size} match.` : '';
  fill(byId('matches'), matches, () => [matches]);
}

/** Returns the cells that match the search and the chosen state. */
export function matchingCells() {
  return [...cells.values()].filter((cell) => cell.matches);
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
  const { image, arch } = cell.machine;
  tip.replaceChildren(el('b', {}, describe(cell.machine)), el('p', {}, [mainAddress(cell.machine), image, arch].filter(Boolean).join(' · ')));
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
  const all = matchingCells();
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
    if (!cells.get(activeId)?.matches) activate(matchingCells()[0]);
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
