// Follows /fleet.json, and continues with another node when one dies. docs/10-reference/04-routes.md describes the fields.

import { silence } from './dom.js';

/**
 * @typedef {{purpose: string, line: string}} Command
 * @typedef {{id: string, state: string, name?: string, address?: string, ipv6?: string, ipv6_only?: boolean,
 *   began?: number, booted?: number, online?: boolean, up?: boolean,
 *   stage?: string, percent?: number, note?: string, detail?: string, image?: string, arch?: string,
 *   behind?: boolean, rack?: string, groups?: string[], config?: Config}} Machine
 * @typedef {{state: string, generation?: number, problem?: string, reboot_reason?: string}} Config
 * @typedef {{state: string, note: string, names: string, count: number, since: number | null, machine: string,
 *   detail: string, command: Command}} Problem
 * @typedef {{group: string, image: string, from: string, to: string, state: string, machines: number, healthy: number,
 *   down: number, stuck: number, why: string, next: [string, string][], commands: Command[]}} Rollout
 * @typedef {{sentence: string, by_machine: boolean, parts: string[], flows: [number, number, number][]}} Downloads
 * @typedef {{image: string, copies: number, risk?: string | null, note: string}} Image
 * @typedef {{name: string, detail: string, cause: string, remedy: string}} AddressDifference
 * @typedef {{id: string, operator: string, signed_at: string | null, command: string, what: string, message: string}} Decision
 * @typedef {{subject: string, in_force: Decision, lost: Decision}} Conflict
 * @typedef {{obstacle: string, names: string, count: number, note: string}} Unbootable
 * @typedef {{fabric: string, node: string, others: string[], sentence: string, generation: number, counts: Record<string, number>,
 *   problems: Problem[], conflicts?: Conflict[], rollouts: Rollout[], images?: Image[], downloads: Downloads,
 *   address_differences?: AddressDifference[], address_difference_count?: number, cold_start?: Unbootable[]}} Overview
 * @typedef {{at: number, names: string, state: string | null, text: string}} Happening
 * @typedef {{cursor: string, now: number, full: boolean, overview?: Overview, machines: Machine[], removed: string[],
 *   events: Happening[]}} Changes
 * @typedef {{machine: Machine, reached: string, reached_at: number | null, causes: {cause: string, remedy: string}[],
 *   commands: Command[], sources: [string, number][], log?: {at: number, crash?: boolean, lines: string[]} | null,
 *   boots?: {text: string} | null, differences?: {entry: string, found: string, diff: string[]}[]}} Explanation
 */

/** Seconds that a request waits for a change. A node without power closes no connection, so this bounds the delay. */
const WAIT = 4;
/** Seconds after that in which an answer must begin, and seconds in which it must end. */
const [BEGIN, END] = [6, 70];
/** Seconds without an answer after which the data is old. */
export const OLD = WAIT + 4;
/** Seconds between two requests of a page that nobody sees. */
const HIDDEN = 20;
/** The URL of a node. */
const NODE = /^http:\/\/((\d{1,3}\.){3}\d{1,3}|\[[\da-f:]{2,39}\]):\d{1,5}\/$/;

export const NEEDS_PERSON = ['failed', 'silent', 'down', 'waiting', 'misconfigured'];

/** The URL of the node that the page follows; empty for the one that it came from. */
let followed = '';

/** @param {Machine} machine */
export function label(machine) {
  return machine.name ?? machine.id;
}

/**
 * Returns the configuration that a machine has, and how far it is with the active one.
 * @param {Machine} machine
 */
export function configuration({ config }) {
  if (!config || config.state === 'foreign') return undefined;
  const has = config.generation === undefined ? 'no configuration' : `configuration ${config.generation}`;
  return config.state === 'done' ? has : `${has}, ${config.state.replace('-', ' ')}`;
}

/**
 * Returns the JSON at `path` of the node that the page follows.
 * @param {string} path
 * @param {number} timeout seconds until the answer must begin
 */
export async function ask(path, timeout = BEGIN) {
  const abort = new AbortController();
  let timer = setTimeout(() => abort.abort(), timeout * 1000);
  try {
    const response = await fetch(followed + path, { signal: abort.signal, credentials: 'omit', redirect: 'error' });
    if (!response.ok) throw new Error(await response.text());
    clearTimeout(timer);
    timer = setTimeout(() => abort.abort(), END * 1000);
    return await response.json();
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Waits, but no longer than until the page comes into view.
 * @param {number} seconds
 */
function pause(seconds) {
  return new Promise((resolve) => {
    document.onvisibilitychange = resolve;
    setTimeout(resolve, seconds * 1000);
  });
}

/**
 * Follows the fabric for ever.
 * @param {(changes: Changes, node: string) => void} show gets each answer, and the URL of its node
 * @param {() => void} lose is called when a node does not answer
 */
export async function follow(show, lose) {
  let cursor = '';
  /** @type {string[]} */
  let others = [];
  let untried = [''];
  for (;;) {
    try {
      // Old data should be replaced at once, even if nothing has changed.
      const wait = silence() < WAIT ? WAIT : 0;
      /** @type {Changes} */
      const changes = await ask(`fleet.json?since=${encodeURIComponent(cursor)}&wait=${wait}`, wait + BEGIN);
      show(changes, followed);
      cursor = changes.cursor;
      // Through a tunnel the port differs, and the other nodes are out of reach.
      const known = changes.overview?.others.filter((url) => NODE.test(url) && new URL(url).port === location.port) ?? [];
      if (known.length > 0) others = known;
      // All pages of a node that dies should not choose the same successor.
      const first = Math.floor(Math.random() * others.length);
      untried = [...others.slice(first), ...others.slice(0, first), ''];
      if (document.hidden) await pause(HIDDEN);
    } catch {
      lose();
      if (untried.length === 0) {
        await pause(2);
        untried = ['', ...others];
      }
      followed = untried.shift() ?? '';
    }
  }
}

/**
 * Returns the address at which programs reach a machine.
 * @param {Machine} machine
 */
export function mainAddress(machine) {
  return machine.ipv6_only ? machine.ipv6 : machine.address;
}
