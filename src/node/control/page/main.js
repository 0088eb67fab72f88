// Holds the fabric as the node reports it, and the view that the reader chose. The view lives in the address.

import { byId, el, fill, setClock, tick } from './dom.js';
import { showDownloads } from './downloads.js';
import { follow } from './feed.js';
import { listenToDialog, showMachine } from './machine.js';
import { listenToMap, matchingCells, showMap } from './map.js';
import { showAddresses, showBooting, showEvents, showImages, showProblems, showRollouts, showSummary } from './panels.js';

/** @typedef {import('./map.js').View} View */

/** @type {View} */
const DEFAULT_VIEW = { search: '', state: '', by: 'rack', colour: 'state', machine: '' };
/** The controls whose ids are fields of the view. */
const CONTROLS = /** @type {const} */ (['search', 'by', 'colour']);
/** Events that the page keeps. */
const MAX_EVENTS = 100;

const fleet = {
  /** @type {Map<string, import('./feed.js').Machine>} */
  machines: new Map(),
  /** @type {import('./feed.js').Overview | undefined} */
  overview: undefined,
  /** Newest first. @type {import('./feed.js').Happening[]} */
  events: [],
  /** The name of the node that the page came from. */
  firstNode: '',
};

/** @param {string} id */
function control(id) {
  return /** @type {HTMLInputElement} */ (byId(id));
}

/** @returns {View} */
function currentView() {
  return { ...DEFAULT_VIEW, ...Object.fromEntries(new URLSearchParams(location.hash.slice(1))) };
}

/** @param {Partial<View>} change */
function go(change) {
  const chosen = Object.entries({ ...currentView(), ...change })
    .filter(([name, value]) => value !== DEFAULT_VIEW[/** @type {keyof View} */ (name)]);
  history.replaceState(null, '', `#${new URLSearchParams(chosen)}`);
  draw();
}

function draw() {
  const [view, { machines, overview, events }] = [currentView(), fleet];
  const hasRacks = [...machines.values()].some((machine) => machine.rack);
  if (!hasRacks) view.by = 'group';
  byId('by-rack').toggleAttribute('disabled', !hasRacks);
  for (const id of CONTROLS) if (control(id).value !== view[id]) control(id).value = view[id];
  if (!overview) return;
  showSummary(overview, view.state, go);
  showProblems(overview, go);
  showAddresses(overview);
  showBooting(machines, go);
  showRollouts(overview);
  showImages(overview);
  showDownloads(overview.downloads);
  showEvents(events);
  showMachine(view.machine, machines.get(view.machine));
  // Last, because the panels read their scroll positions, which would lay the map out twice.
  showMap(machines, view);
}

/**
 * @param {import('./feed.js').Changes} changes
 * @param {string} url of the node that sent them; empty for the one that the page came from
 */
function take(changes, url) {
  setClock(changes.now);
  if (changes.full) fleet.machines.clear();
  for (const id of changes.removed) fleet.machines.delete(id);
  for (const machine of changes.machines) fleet.machines.set(machine.id, machine);
  const events = [...changes.events.reverse(), ...(changes.full ? [] : fleet.events)];
  fleet.events = events.sort((a, b) => b.at - a.at).slice(0, MAX_EVENTS);
  fleet.overview = changes.overview ?? fleet.overview;
  const node = fleet.overview?.node ?? '';
  fleet.firstNode ||= node;
  document.body.classList.remove('lost');
  fill(byId('link'), [node, url], () => [
    'Live from ',
    url ? el('a', { href: url }, node) : node,
    node !== fleet.firstNode && `, since ${fleet.firstNode} did not answer`,
  ]);
  draw();
}

function lose() {
  document.body.classList.add('lost');
  fill(byId('link'), 'lost', () => [`${fleet.overview?.node ?? 'The node'} does not answer: this is out of date. Trying again…`]);
}

for (const id of CONTROLS) control(id).addEventListener('input', () => go({ [id]: control(id).value }));
control('search').addEventListener('keydown', (event) => {
  if (event.key !== 'Enter') return;
  // The key would go on to the dialog's button.
  event.preventDefault();
  go({ machine: matchingCells()[0]?.machine.id ?? '' });
});
document.addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  control('search').focus();
});
addEventListener('hashchange', draw);
addEventListener('resize', draw);
listenToMap((machine) => go({ machine }));
listenToDialog(() => go({ machine: '' }));
setInterval(tick, 1000);
follow(take, lose);
