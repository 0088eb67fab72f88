// What the tests of tests/it/network/page/ look at. The browser runs this before each page.

const probes = {
  /**
   * Milliseconds until the first answer had arrived, and from then to the first frame with machines.
   * @type {[number, number] | undefined}
   */
  drawn: undefined,

  /**
   * Returns the text of an element that is visible.
   * @param {string} selector
   */
  text(selector) {
    const element = document.querySelector(selector);
    return element instanceof HTMLElement && element.checkVisibility() ? element.innerText : '';
  },

  /** Returns the number of squares on the map: the elements, and those of the pattern that no element covers. */
  squares() {
    return [...document.querySelectorAll('.cells')].reduce((sum, grid) => {
      const pattern = getComputedStyle(grid, '::before');
      const [rows, columns] = [pattern.height, pattern.width].map((length) => Math.round(parseFloat(length) / 7) || 0);
      const isBelow = (/** @type {Element} */ cell) => !(parseInt(getComputedStyle(cell).gridRowStart) <= rows);
      return sum + rows * columns + [...grid.children].filter(isBelow).length;
    }, 0);
  },

  /** Returns the names of the machines on the map. */
  names() {
    return [...document.querySelectorAll('.cell')].map((cell) => cell.ariaLabel?.split(': ')[0]).join(' ');
  },

  /** @param {string} name of a machine */
  shade(name) {
    return document.querySelector(`.cell[aria-label^="${name}: "]`)?.getAttribute('data-shade');
  },

  /**
   * Whether the middle of an element is in the window, and nothing covers it.
   * @param {string} selector
   */
  isInView(selector) {
    const element = document.querySelector(selector);
    const { x, y, width, height } = element?.getBoundingClientRect() ?? new DOMRect();
    return Boolean(element?.contains(document.elementFromPoint(x + width / 2, y + height / 2)));
  },

  /**
   * Gives a control a value, as a reader would.
   * @param {string} selector
   * @param {string} value
   */
  type(selector, value) {
    const control = /** @type {HTMLInputElement} */ (document.querySelector(selector));
    control.focus();
    control.value = value;
    control.dispatchEvent(new Event('input'));
  },

  /** @param {string} selector */
  count(selector) {
    return document.querySelectorAll(selector).length;
  },
};

new MutationObserver((_, observer) => {
  if (!document.querySelector('.cell')) return;
  observer.disconnect();
  // A timer that is set during a frame runs after that frame is painted.
  requestAnimationFrame(() => setTimeout(() => {
    const answer = performance.getEntriesByType('resource').find((entry) => entry.name.includes('fleet.json'));
    const arrived = answer ? answer.startTime + answer.duration : 0;
    probes.drawn = [Math.round(arrived), Math.round(performance.now() - arrived)];
  }));
}).observe(document, { childList: true, subtree: true });
