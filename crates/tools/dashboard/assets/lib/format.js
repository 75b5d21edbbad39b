// Numbers, sizes and times as the page shows them.

const NUMBER = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'medium' });
const CLOCK = new Intl.DateTimeFormat('en', { timeStyle: 'medium', hourCycle: 'h23' });

/** @param {number} value */
export function number(value) {
  return NUMBER.format(value);
}

/**
 * As in "1 pod" and "2 pods".
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** @param {number} value */
export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** power)} ${units[power]}`;
}

/** @param {number} value */
export function cores(value) {
  return value > 0 && value < 1 ? `${Math.ceil(value * 1000)}m` : count(value, 'core');
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return `${Math.max(Math.floor(seconds), 0)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

/**
 * Like `duration`, but never rounded: "90 min".
 * @param {number} seconds
 */
export function exactDuration(seconds) {
  if (seconds % 60 !== 0) return `${seconds} s`;
  if (seconds % 3600 !== 0) return `${seconds / 60} min`;
  if (seconds % 86400 !== 0) return `${seconds / 3600} h`;
  return duration(seconds);
}

/** @param {number} time Milliseconds since the epoch. */
export function dateTime(time) {
  return DATE.format(time);
}

/** @param {number} time Milliseconds since the epoch. */
export function clock(time) {
  return CLOCK.format(time);
}

/**
 * Joins the parts that exist, as in "Error: no such file".
 * @param {(string | undefined)[]} parts
 */
export function reason(...parts) {
  return parts
    .map((part) => part?.trim())
    .filter(Boolean)
    .join(': ');
}
