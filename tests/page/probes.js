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
