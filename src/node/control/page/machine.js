// One machine in a dialog: its explanation, commands, and hardware.

import { age, byId, commandList, el, fill, sign, withCode } from './dom.js';
import { ask, configuration, label } from './feed.js';
import { stageTitles, track } from './panels.js';

/** Seconds that a node may take to ask a machine for its hardware. */
const HARDWARE_TIMEOUT = 15;

const dialog = /** @type {HTMLDialogElement} */ (byId('machine'));
/** The machine that the dialog shows, and the data for which its explanation and its hardware were requested. */
let [openId, explainedFor, hardwareFor] = ['', '', ''];

/** @param {(string | undefined)[][]} rows names and values; those without a value are left out */
function definitions(rows) {
  return el('dl', {}, ...rows.flatMap(([name, value]) => (value ? [el('dt', {}, name), el('dd', {}, value)] : [])));
}

/** @param {import('./feed.js').Explanation} explanation */
function explanationParts({ machine, reached, reached_at: reachedAt, causes, commands, sources, log, boots, differences = [] }) {
  const { id, state, note, began, booted, stage, detail, address, ipv6, image, arch, behind, rack, groups, percent, config } = machine;
  const steps = stage && track(machine);
  if (steps) steps.append(...stageTitles());
  return [
    el('div', { class: 'state' }, sign(state), el('p', {}, el('b', {}, state), ...withCode(note ? `: ${note}` : '')), age(began)),
    steps,
    el('p', {}, ...withCode(reached), reachedAt !== null && el('span', { class: 'dim' }, ' Its last step was ', age(reachedAt, ' ago.'))),
    typeof booted === 'number' && el('p', {}, 'It booted ', age(booted, ' ago.')),
    boots && el('p', {}, ...withCode(boots.text)),
    detail && el('p', { class: 'words' }, detail),
    differences.length > 0 && el('h3', {}, 'Differences from its configuration'),
    ...differences.flatMap(({ entry, found, diff }) => [
      el('p', {}, el('b', {}, entry), `: ${found}`),
      diff.length > 0 && el('div', { class: 'words log', tabindex: '0' }, el('pre', {}, diff.join('\n'))),
    ]),
    causes.length > 0 && el('h3', {}, state === 'booting' ? 'If it stays there' : 'Likely causes'),
    el('ol', {}, ...causes.map(({ cause, remedy }) => el('li', {}, ...withCode(cause), el('p', { class: 'dim' }, ...withCode(remedy))))),
    commands.length > 0 && el('h3', {}, 'Commands'),
    commandList(commands),
    log && el('h3', {}, log.crash ? 'Log of the kernel crash ' : 'Log at the failure ', age(log.at, ' ago')),
    log && el('div', { class: 'words log', tabindex: '0' }, el('pre', {}, log.lines.join('\n'))),
    el('h3', {}, 'Machine'),
    definitions([
      [id.includes(':') ? 'MAC address' : 'Id', id],
      ['Address', machine.ipv6_only ? undefined : address],
      ['IPv6 address', ipv6],
      ['Image', image && `${image}${behind ? ' (would boot another version now)' : ''}`],
      ['Configuration', configuration(machine)?.replace(/^configuration /, '')],
      ['Waits for a reboot', config?.reboot_reason],
      ['Architecture', arch],
      ['Rack', rack],
      ['Groups', groups?.join(', ')],
      ['Downloaded', percent ? `at least ${percent} %` : ''],
      ['Root came from', sources.map(([name, part]) => `${name} ${part} %`).join(', ')],
    ]),
  ];
}

/**
 * Shows a machine's hardware, and asks again when it goes offline or comes back.
 * @param {import('./feed.js').Machine} machine
 */
async function showHardware({ id, online, up }) {
  const wanted = JSON.stringify([id, online, up]);
  if (wanted === hardwareFor || !/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/.test(id)) return;
  hardwareFor = wanted;
  /** @type {{problem: string, lines: string[][]} | undefined} */
  const answer = await ask(`fleet.json?hardware=${id}`, HARDWARE_TIMEOUT).catch(() => undefined);
  if (wanted !== hardwareFor) return;
  // The next answer of a node brings another attempt.
  if (!answer || (up && online && answer.lines.length === 0)) hardwareFor = '';
  const { problem, lines } = answer ?? { problem: 'The node gave no answer.', lines: [] };
  fill(byId('hardware'), [id, answer], () => [
    el('h3', {}, 'Hardware'),
    problem && el('p', { class: 'dim' }, ...withCode(problem)),
    definitions(lines),
  ]);
}

/**
 * Shows a machine, and keeps it current.
 * @param {string} name its id, name or address; an empty one closes the dialog
 * @param {import('./feed.js').Machine | undefined} machine its latest data
 * @param {number} period changes when the causes may have changed although the machine has not
 */
export async function showMachine(name, machine, period) {
  const id = machine?.id ?? name;
  if (id !== openId) {
    [openId, explainedFor, hardwareFor] = [id, '', ''];
    for (const part of ['explanation', 'hardware']) fill(byId(part), null, () => []);
    if (!id) return dialog.close();
    if (!dialog.open) dialog.showModal();
  }
  if (machine) showHardware(machine);
  const wanted = JSON.stringify([id, machine, period]);
  if (!id || wanted === explainedFor) return;
  explainedFor = wanted;
  byId('machine-name').textContent = machine ? label(machine) : id;
  try {
    /** @type {import('./feed.js').Explanation} */
    const explanation = await ask(`fleet.json?machine=${encodeURIComponent(id)}`);
    if (wanted === explainedFor) fill(byId('explanation'), { ...explanation, now: 0 }, () => explanationParts(explanation));
  } catch {
    if (wanted !== explainedFor) return;
    // The next answer of a node brings another attempt.
    explainedFor = '';
    fill(byId('explanation'), 'none', () => [machine ? 'The node gave no answer.' : 'There is no such machine.']);
  }
}

/** @param {() => void} closed */
export function listenToDialog(closed) {
  byId('close').addEventListener('click', () => dialog.close());
  dialog.addEventListener('click', (event) => {
    if (event.target === dialog && event.clientX < dialog.getBoundingClientRect().left) dialog.close();
  });
  dialog.addEventListener('close', () => {
    if (!dialog.open) closed();
  });
}
