// The search. It selects as `bootfabric status` does. Only a text that names nothing is looked for within the fields.

import { NEEDS_PERSON } from './feed.js';

/** @typedef {import('./feed.js').Machine} Machine */

/** Most names of a range. */
const MAX_NAMES = 100_000;

/**
 * Returns the names of a word such as `r[1-2]n[01-04,07]`.
 * @param {string} word
 * @returns {string[]}
 */
function expand(word) {
  const [, before, ranges, after] = /^([^[]*)\[([\d,/ -]+)\](.*)$/.exec(word) ?? [];
  if (!ranges) return [word];
  const [ends, names] = [expand(after), /** @type {string[]} */ ([])];
  for (const [first, last = first, step = '1'] of ranges.split(',').map((range) => range.trim().split(/[-/]/))) {
    for (let number = Number(first); number <= Number(last) && ends.length > 0 && names.length < MAX_NAMES; number += Number(step)) {
      for (const end of ends) names.push(before + String(number).padStart(first.length, '0') + end);
    }
  }
  return names;
}

/**
 * Returns a MAC address in any usual notation as the page has it, and another word as it is.
 * @param {string} word
 */
function withColons(word) {
  const digits = word.replace(/[-:.]/g, '');
  return /^[\da-f]{12}$/.test(digits) ? digits.replace(/..(?!$)/g, '$&:') : word;
}

/**
 * Returns the words that name a machine, or a set of machines with it.
 * @param {Machine} machine
 */
function wordsFor({ id, name, address, ipv6, rack, groups = [], state, image, note }) {
  const attention = (NEEDS_PERSON.includes(state) || (state === 'operator' && note)) && 'attention';
  const sets = [...groups, 'all'].flatMap((group) => [group, `@${group}`]);
  const words = [id, name, address, ipv6, rack, state, attention, image, note, ...sets];
  return words.flatMap((word) => (word ? [word.toLowerCase()] : []));
}

/**
 * Returns the machines that `search` selects.
 * @param {Machine[]} machines
 * @param {string} search
 */
export function select(machines, search) {
  const text = search.trim().toLowerCase();
  if (!text) return machines;
  const named = (/** @type {Set<string>} */ words) => machines.filter((machine) => wordsFor(machine).some((word) => words.has(word)));
  const whole = named(new Set([text]));
  if (whole.length > 0) return whole;
  const words = (text.match(/(\[[^\]]*\]|[^\s,])+/g) ?? []).flatMap(expand);
  const listed = named(new Set([...words, ...words.map(withColons)]));
  if (listed.length > 0) return listed;
  return machines.filter((machine) => [...wordsFor(machine).slice(0, -2), machine.arch].join('\n').includes(text));
}

/**
 * Returns the machine with this id, name or address. Of several, one that is online wins.
 * @param {Map<string, Machine>} machines
 * @param {string} word
 */
export function findMachine(machines, word) {
  if (!word) return undefined;
  const wanted = word.toLowerCase();
  const isNamed = (/** @type {Machine} */ { name, address, ipv6 }) => [name?.toLowerCase(), address, ipv6].includes(wanted);
  const byItsId = machines.get(word) ?? machines.get(withColons(wanted));
  return byItsId ?? [...machines.values()].filter(isNamed).sort((a, b) => Number(!a.online) - Number(!b.online))[0];
}
