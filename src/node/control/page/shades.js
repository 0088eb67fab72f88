// Colours by image or by configuration, and their legend.

import { byId, el, fill } from './dom.js';
import { configuration } from './feed.js';

/** @typedef {import('./feed.js').Machine} Machine */

/** Values that get a colour of their own. The others share one more. */
const SHADES = 4;

/** The colour of each value. It keeps that while a machine has it. @type {Map<string, number>} */
const shades = new Map();

/**
 * @param {Machine} machine
 * @param {string} colour what the view colours by
 */
function valueOf(machine, colour) {
  return colour === 'image' ? machine.image : configuration(machine);
}

/**
 * Gives the most common values a colour, and shows the legend. Returns the colours that are in use.
 * @param {Machine[]} machines
 * @param {string} colour
 */
export function assignShades(machines, colour) {
  const groups = Map.groupBy(colour === 'state' ? [] : machines, (machine) => valueOf(machine, colour) ?? '');
  groups.delete('');
  for (const value of shades.keys()) if (!groups.has(value)) shades.delete(value);
  const counts = [...groups].map(([value, alike]) => ({ value, count: alike.length })).sort((a, b) => b.count - a.count);
  for (const { value } of counts) {
    const free = [...Array(SHADES).keys()].find((shade) => ![...shades.values()].includes(shade));
    if (!shades.has(value) && free !== undefined) shades.set(value, free);
  }
  const rows = counts.filter(({ value }) => shades.has(value)).map((row) => ({ ...row, shade: shades.get(row.value) ?? SHADES }));
  const others = counts.reduce((sum, { value, count }) => sum + (shades.has(value) ? 0 : count), 0);
  if (others > 0) rows.push({ value: 'others', count: others, shade: SHADES });
  fill(byId('legend'), rows, () => rows.map(({ value, count, shade }) =>
    el('span', {}, el('span', { class: 'sign', 'data-shade': shade }), `${value}: ${count}`)));
  return [...shades];
}

/**
 * Returns the number of a machine's colour, or an empty text if it has none.
 * @param {Machine} machine
 * @param {string} colour
 */
export function shadeOf(machine, colour) {
  const value = valueOf(machine, colour);
  return value ? String(shades.get(value) ?? SHADES) : '';
}
