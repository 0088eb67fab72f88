// Holds the fabric as the node reports it, and the view that the reader chose. The view lives in the address.

import { byId, duration, el, fill, setClock, silence, tick } from './dom.js';
import { showDownloads } from './downloads.js';
import { OLD, follow } from './feed.js';
import { listenToDialog, showMachine } from './machine.js';
import { listenToMap, showMap, shownCells } from './map.js';
import { showAddresses, showBooting, showConfiguration, showEvents, showImages, showProblems, showRollouts, showSummary } from './panels.js';
import { findMachine, select } from './select.js';

/** @typedef {import('./map.js').View} View */

/** @type {View} */
const DEFAULT_VIEW = { search: '', state: '', by: 'rack', colour: 'state', machine: '' };
/** The controls whose ids are fields of the view. */
const CONTROLS = /** @type {const} */ (['search', 'by', 'colour']);
/** Events that the page keeps. */
const MAX_EVENTS = 100;
/** Seconds after which an open machine is explained again: some causes hold only for a while. */
const EXPLAINED = 30;

const fleet = {
  /** @type {Map<string, import('./feed.js').Machine>} */
  machines: new Map(),
  /** @type {import('./feed.js').Overview | undefined} */
  overview: undefined,
  /** Newest first. @type {import('./feed.js').Happening[]} */
  events: [],
  /** The name of the node that the page came from. */
  firstNode: '',
  /** The node's time in its latest answer. */
  now: 0,
  /** Whether the latest request has failed. */
  isLost: false,
};

/** @param {string} id */
function control(id) {
  return /** @type {HTMLInputElement} */ (byId(id));
}

/** @returns {View} */
function currentView() {
  return { ...DEFAULT_VIEW, ...Object.fromEntries(new URLSearchParams(location.hash.slice(1))) };
}

/** @param {View} view */
function addressOf(view) {
  const chosen = Object.entries(view).filter(([name, value]) => value !== DEFAULT_VIEW[/** @type {keyof View} */ (name)]);
  return `#${new URLSearchParams(chosen)}`;
}

/** @param {Partial<View>} change */
function go(change) {
  const [before, view] = [currentView(), { ...currentView(), ...change }];
  if (view.machine && !before.machine) {
    // An entry of its own lets Back close the dialog.
    history.replaceState(null, '', addressOf({ ...view, machine: '' }));
    history.pushState('dialog', '', addressOf(view));
  } else {
    history.replaceState(history.state, '', addressOf(view));
  }
  draw();
  if (change.search || change.state) byId('map').querySelector('.cell')?.scrollIntoView({ block: 'nearest' });
}

function leaveDialog() {
  if (!currentView().machine) return;
  if (history.state === 'dialog') history.back();
  else go({ machine: '' });
}

/** @param {View} view */
function selected({ search, state }) {
  return select([...fleet.machines.values()], search).filter((machine) => !state || machine.state === state);
}

function draw() {
  const [view, { machines, overview, events }] = [currentView(), fleet];
  const hasRacks = [...machines.values()].some((machine) => machine.rack);
  if (!hasRacks) view.by = 'group';
  byId('by-rack').toggleAttribute('disabled', !hasRacks);
  for (const id of CONTROLS) if (control(id).value !== view[id]) control(id).value = view[id];
  if (!overview) return;
  showSummary(overview, view.state, go);
  showConfiguration(overview, [...machines.values()]);
  showProblems(overview, go);
  showAddresses(overview);
  showBooting(machines, go);
  showRollouts(overview);
  showImages(overview);
  showDownloads(overview.downloads);
  showEvents(events);
  showMachine(view.machine, findMachine(machines, view.machine), Math.floor(fleet.now / EXPLAINED));
  const shown = selected(view);
  byId('matches').textContent = view.search || view.state ? `${shown.length} of ${machines.size} match.` : '';
  // Last, because the panels read their scroll positions, which would lay the map out twice.
  showMap(shown, view);
}

/** Keeps the ages current, or says on the page and in the dialog how old the data is. */
function showFreshness() {
  const isOld = fleet.isLost || (fleet.overview !== undefined && silence() > OLD);
  document.body.classList.toggle('lost', isOld);
  for (const notice of document.querySelectorAll('.old')) {
    notice.toggleAttribute('hidden', !isOld);
    notice.lastElementChild?.replaceChildren(fleet.overview ? `This is how it was ${duration(silence())} ago.` : '');
  }
  tick(isOld);
}

/**
 * @param {import('./feed.js').Changes} changes
 * @param {string} url of the node that sent them; empty for the one that the page came from
 */
function take(changes, url) {
  const hadMatches = shownCells().length > 0;
  setClock(changes.now);
  [fleet.now, fleet.isLost] = [changes.now, false];
  if (changes.full) fleet.machines.clear();
  for (const id of changes.removed) fleet.machines.delete(id);
  for (const machine of changes.machines) fleet.machines.set(machine.id, machine);
  const events = [...changes.events.reverse(), ...(changes.full ? [] : fleet.events)];
  fleet.events = events.sort((a, b) => b.at - a.at).slice(0, MAX_EVENTS);
  fleet.overview = changes.overview ?? fleet.overview;
  const node = fleet.overview?.node ?? '';
  fleet.firstNode ||= node;
  showFreshness();
  fill(byId('link'), [node, url], () => [
    'Live from ',
    url ? el('a', { href: url }, node) : node,
    node !== fleet.firstNode && `, since ${fleet.firstNode} did not answer`,
  ]);
  draw();
  // A filter ends when its last machine has recovered.
  if (hadMatches && shownCells().length === 0) go({ search: '', state: '' });
}

function lose() {
  fleet.isLost = true;
  showFreshness();
  fill(byId('link'), 'lost', () => [`${fleet.overview?.node ?? 'The node'} does not answer. Trying again…`]);
}

for (const id of CONTROLS) control(id).addEventListener('input', () => go({ [id]: control(id).value }));
control('search').addEventListener('keydown', (event) => {
  if (event.key !== 'Enter') return;
  // The key would go on to the dialog's button.
  event.preventDefault();
  go({ machine: shownCells()[0]?.machine.id ?? '' });
});
document.addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  control('search').focus();
});
addEventListener('hashchange', draw);
addEventListener('resize', draw);
listenToMap((machine) => go({ machine }));
listenToDialog(leaveDialog);
document.addEventListener('visibilitychange', showFreshness);
setInterval(showFreshness, 1000);
follow(take, lose);
