// The logs of several containers, merged in the order of time.

import { pathOf } from '../client/live.js';
import { LogStream } from '../client/log-stream.js';
import { PODS } from './pods.js';

/** @import {Line} from '../client/log-stream.js' */
/** @import {Container, Pod} from './pods.js' */
/** @typedef {{pod: Pod, container: Container}} Origin */
/**
 * `series` numbers the containers in the order of their appearance.
 * @typedef {Line & {id: number, pod: string, container: string, series: number}} Entry
 */

export const MAX_CONTAINERS = 30;
export const MAX_LINES = 5000;

export class LogFeed {
  /** Always false: a node that is down interrupts its logs, but not the page's connection. */
  isOffline = false;
  /** @type {Entry[]} */
  #entries = [];
  /**
   * The streams by pod, container and run.
   * @type {Map<string, {stream: LogStream, uid: string, name: string, series: number}>}
   */
  #streams = new Map();
  #nextId = 0;
  #nextSeries = 0;
  #isPrevious;

  /** @param {boolean} isPrevious Whether to read the run before each container's last restart. */
  constructor(isPrevious) {
    this.#isPrevious = isPrevious;
  }

  /**
   * Follows exactly these containers from now on. The lines of other containers are kept.
   * @param {Origin[]} origins
   */
  follow(origins) {
    const before = this.#streams;
    this.#streams = new Map();
    for (const { pod, container } of origins) {
      const name = `${pod.name}/${container.name}`;
      const key = `${pod.uid}/${container.name}/${container.run}`;
      let followed = before.get(key);
      if (!followed) {
        const namesake = [...before.values()].find((it) => it.name === name);
        const series = namesake?.series ?? this.#nextSeries++;
        const earlier = namesake && namesake.uid === pod.uid ? namesake.stream : undefined;
        followed = { stream: this.#open(pod, container, series, earlier), uid: pod.uid, name, series };
      }
      followed.stream.isRunning = container.isRunning && !this.#isPrevious;
      this.#streams.set(key, followed);
    }
    for (const [key, { stream }] of before) if (!this.#streams.has(key)) stream.close();
  }

  /** The newest lines, oldest first. */
  entries() {
    this.#trim();
    return this.#entries;
  }

  /** The containers whose logs cannot be read at the moment. */
  interrupted() {
    return [...this.#streams.values()].filter(({ stream }) => stream.isInterrupted).map(({ name }) => name);
  }

  close() {
    this.follow([]);
  }

  /**
   * @param {Pod} pod
   * @param {Container} container
   * @param {number} series
   * @param {LogStream | undefined} earlier
   */
  #open(pod, container, series, earlier) {
    const path = `${pathOf(PODS, pod.namespace)}/${encodeURIComponent(pod.name)}/log`;
    const onLine = (/** @type {Line} */ line) => {
      this.#entries.push({ ...line, id: this.#nextId++, pod: pod.name, container: container.name, series });
      // A hidden tab draws nothing, so lines are also dropped as they arrive.
      if (this.#entries.length >= 2 * MAX_LINES) this.#trim();
    };
    return new LogStream(path, { container: container.name, previous: this.#isPrevious ? '1' : '' }, onLine, earlier);
  }

  #trim() {
    this.#entries.sort((a, b) => (a.stamp === b.stamp ? a.id - b.id : a.stamp < b.stamp ? -1 : 1));
    this.#entries = this.#entries.slice(-MAX_LINES);
  }
}
