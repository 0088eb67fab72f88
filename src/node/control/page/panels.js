// The panels around the map: the sentence, what needs a person, boots, rollouts and events.

import { age, barParts, byId, commandButton, commandList, el, fill, sign, withCode } from './dom.js';
import { NEEDS_PERSON, label } from './feed.js';

/**
 * @typedef {import('./feed.js').Machine} Machine
 * @typedef {import('./feed.js').Overview} Overview
 * @typedef {(change: Partial<import('./map.js').View>) => void} Go
 */

/** The states in the order of the bar. */
const STATES = ['running', 'foreign', 'upgrading', 'booting', ...[...NEEDS_PERSON].reverse(), 'off', 'repair', 'unseen'];
/** The stages of a boot, and their titles. */
const STAGES = [['dhcp', 'DHCP'], ['loader', 'Loader'], ['script', 'Script'], ['kernel', 'Kernel'], ['first-stage', 'First stage'], ['node', 'Root']];
/** Most boots that get a lane. */
const MAX_LANES = 20;
/** The colour of each state of a rollout. @type {Record<string, string>} */
const ROLLOUT_COLOURS = { running: 'upgrading', paused: 'waiting', stuck: 'failed', done: 'running' };

/**
 * Fills the panel `id`, or hides it.
 * @param {string} id
 * @param {boolean} hasContent
 * @param {unknown} data
 * @param {() => import('./dom.js').Child[]} build
 */
export function panel(id, hasContent, data, build) {
  byId(`${id}-panel`).hidden = !hasContent;
  fill(byId(id), data, build);
}

/**
 * @param {string} text
 * @param {string} key
 * @param {() => void} action
 */
function nameButton(text, key, action) {
  const button = el('button', { class: 'name', 'data-key': key }, text);
  button.addEventListener('click', action);
  return button;
}

/**
 * @param {Overview} overview
 * @param {string} chosen the state that the map shows
 * @param {Go} go
 */
export function showSummary({ fabric, sentence, counts, problems, conflicts = [], cold_start: coldStart = [] }, chosen, go) {
  const operators = problems.reduce((sum, { state, count }) => sum + (state === 'operator' ? count : 0), 0);
  const needy = NEEDS_PERSON.reduce((sum, state) => sum + (counts[state] ?? 0), operators + conflicts.length + coldStart.length);
  document.title = `${needy > 0 ? `(${needy}) ` : ''}${fabric} · bootfabric`;
  byId('fabric').textContent = fabric;
  const end = sentence.includes(';') ? sentence.indexOf(';') + 1 : sentence.length;
  fill(byId('sentence'), sentence, () => [el('b', {}, ...withCode(sentence.slice(0, end))), ...withCode(sentence.slice(end))]);
  fill(byId('bar'), counts, () => barParts(STATES.map((state) => [state, counts[state] ?? 0])));
  fill(byId('states'), [counts, chosen], () => STATES.filter((state) => counts[state] || state === chosen).map((state) => {
    const attributes = { 'data-state': state, 'data-key': state, 'aria-pressed': String(state === chosen) };
    const button = el('button', attributes, sign(state), el('b', {}, String(counts[state] ?? 0)), ` ${state}`);
    button.addEventListener('click', () => go({ state: state === chosen ? '' : state }));
    return button;
  }));
}

/**
 * Shows how far the machines are with the active configuration, as `config status` does.
 * @param {Overview} overview
 * @param {Machine[]} machines
 */
export function showConfiguration({ generation }, machines) {
  const states = Map.groupBy(machines.flatMap(({ config }) => config ?? []), ({ state }) => state.replace('-', ' '));
  const counts = [...states].sort(([, a], [, b]) => b.length - a.length).map(([state, alike]) => `${alike.length} ${state}`);
  const text = counts.length > 0 ? `Configuration ${generation}: ${counts.join(', ')}.` : '';
  fill(byId('configuration'), text, () => [text]);
}

/**
 * @param {Overview} overview
 * @param {Go} go
 */
export function showProblems({ problems, conflicts = [], cold_start: coldStart = [] }, go) {
  const rows = () => problems.map((problem) => {
    const { state, names, note, count, machine, detail, since, command } = problem;
    const open = nameButton(names, `${state} ${note}`, () => go(count > 1 ? { machine, search: note, state: '' } : { machine }));
    const words = detail && el('span', { class: 'words' }, detail);
    return el('li', {}, sign(state), el('p', {}, open, ...withCode(` ${note} `), words), age(since, ' ago'), commandButton(command));
  });
  const count = problems.length + conflicts.length + coldStart.length;
  panel('problems', count > 0, [problems, conflicts, coldStart], () => [
    ...conflicts.flatMap(conflictRows), ...rows(), ...coldStart.map(unbootableRow),
  ]);
}

/** @param {import('./feed.js').Unbootable} unbootable */
function unbootableRow({ names, note }) {
  return el('li', {}, sign('misconfigured'), el('p', {}, 'After a power failure, ', el('b', {}, names), ...withCode(` ${note}.`)));
}

/**
 * Returns a row for each of the two changes.
 * @param {import('./feed.js').Conflict} conflict
 */
function conflictRows({ subject, in_force: inForce, lost }) {
  return [inForce, lost].map((decision) => {
    const { id, operator, what, message } = decision;
    const text = ` ${id} of ${subject}, by ${operator}: ${what} `;
    const command = { purpose: 'Keep this change', line: `sudo bootfabric conflict keep ${id}` };
    const title = el('b', {}, decision === lost ? 'Lost change' : 'Change in force');
    return el('li', {}, sign('failed'), el('p', {}, title, text, message && el('span', { class: 'words' }, message)), el('span'), commandButton(command));
  });
}

/** @param {Overview} overview */
export function showAddresses({ address_differences: listed = [], address_difference_count: count = 0 }) {
  panel('addresses', listed.length > 0, [listed, count], () => [
    ...listed.map(({ name, detail, cause, remedy }) => el('li', {}, sign('misconfigured'),
      el('p', {}, el('b', {}, name), ` ${detail}. `, el('span', { class: 'dim' }, ...withCode(`${cause} ${remedy}`))))),
    count > listed.length && el('li', {}, el('i'), el('p', { class: 'dim' }, `and ${count - listed.length} more`)),
  ]);
}

/** @param {Machine} machine */
function stageNumber({ stage }) {
  const number = STAGES.findIndex(([name]) => name === stage);
  // Stages that this page does not know come after the firmware's.
  return number < 0 ? STAGES.length - 2 : number;
}

/**
 * Returns the stages that a machine has passed, as a row of bars.
 * @param {Machine} machine
 */
export function track(machine) {
  const reached = stageNumber(machine);
  const bars = STAGES.map(([stage], number) => {
    const bar = el('i');
    const part = stage === 'node' ? Math.max(8, machine.percent ?? 0) : 100;
    bar.style.setProperty('--done', `${number <= reached ? part : 0}%`);
    return bar;
  });
  return el('div', { class: 'track', 'data-state': machine.state, role: 'img', 'aria-label': `Stage: ${STAGES[reached][1]}` }, ...bars);
}

/**
 * Returns the titles of the stages.
 * @param {number[]} [counts] of the machines at each
 */
export function stageTitles(counts) {
  return STAGES.map(([, title], number) => el('span', {}, counts && el('b', {}, String(counts[number])), title));
}

/**
 * @param {Map<string, Machine>} machines
 * @param {Go} go
 */
export function showBooting(machines, go) {
  const booting = [...machines.values()].filter((machine) => machine.stage);
  const counts = STAGES.map((_, number) => booting.filter((machine) => stageNumber(machine) === number).length);
  const isOnTime = (/** @type {Machine} */ machine) => Number(machine.state === 'booting');
  const lanes = booting.sort((a, b) => isOnTime(a) - isOnTime(b) || (a.began ?? 0) - (b.began ?? 0)).slice(0, MAX_LANES);
  const more = booting.length - lanes.length;
  panel('booting', lanes.length > 0, [counts, lanes], () => [
    el('div', { class: 'lane' }, el('span'), el('div', { class: 'track' }, ...stageTitles(counts)), el('span')),
    ...lanes.map((machine) => {
      const words = `${machine.note ?? ''}${machine.percent ? `, ${machine.percent} %` : ''}`;
      const open = nameButton(label(machine), machine.id, () => go({ machine: machine.id }));
      return el('div', { class: 'lane' }, open, track(machine), el('span', {}, words, age(machine.began)));
    }),
    more > 0 && el('p', { class: 'dim' }, `These are the slowest. ${more} more are on their way.`),
  ]);
}

/** @param {Overview} overview */
export function showRollouts({ rollouts }) {
  panel('rollouts', rollouts.length > 0, rollouts, () => rollouts.map((rollout) => {
    const { group, image, from, to, state, machines, healthy, down, stuck, why, next, commands } = rollout;
    const parts = barParts([['running', healthy], ['upgrading', down], ['failed', stuck], ['', machines - healthy - down - stuck]]);
    return el('div', { class: 'rollout' },
      el('div', { class: 'row' },
        el('p', {}, el('b', {}, group), ` ${image === '@config' ? 'configuration' : image} ${from} → ${to}`),
        el('span', { class: 'pill', 'data-state': ROLLOUT_COLOURS[state] ?? 'unseen' }, state)),
      el('div', { class: 'bar' }, ...parts),
      el('p', {}, ...withCode(`${healthy} of ${machines} are healthy. ${why}`)),
      next.length > 0 && el('ul', {}, ...next.map(([name, step]) => el('li', { class: 'dim' }, el('b', {}, name), ...withCode(` ${step}`)))),
      commandList(commands));
  }));
}

/** @param {Overview} overview */
export function showImages({ images = [] }) {
  panel('images', images.length > 0, images, () => images.map(({ image, copies, risk, note }) => {
    const state = risk === 'no-copy' ? 'failed' : 'misconfigured';
    const words = risk ? note : `${copies} ${copies === 1 ? 'node has' : 'nodes have'} all of it`;
    return el('li', {}, sign(risk ? state : 'running'), el('p', {}, el('b', {}, image), ...withCode(`: ${words}`)));
  }));
}

/** @param {import('./feed.js').Happening[]} events newest first */
export function showEvents(events) {
  panel('events', events.length > 0, events, () => events.map(({ at, names, state, text }) =>
    el('li', {}, el('i', state ? { 'data-state': state } : {}), el('p', {}, el('b', {}, names), ...withCode(` ${text}`)), age(at))));
}
