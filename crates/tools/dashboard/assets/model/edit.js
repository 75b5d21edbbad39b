// An edit of one object's YAML. It is planned by a dry run, and saved as an update, like that of
// `kubectl edit`. An apply would keep fields that the viewer has removed, and would copy the whole
// object, with a Secret's values, into an annotation.

import { plan } from '../client/endpoints.js';
import { ApiError, request, YAML_TYPE } from '../client/http.js';
import { objectPath, replace } from '../client/objects.js';
import { redraw } from '../lib/redraw.js';
import { kindId } from './kinds.js';
import { WORKLOADS } from './workloads.js';
import { versionLine, without, yamlDifferences } from './yaml.js';

/** @import {Difference, Plan} from '../client/endpoints.js' */
/** @import {Json} from '../client/http.js' */
/** @import {Kind} from './kinds.js' */
/**
 * What is known about one text. `conflict` has the changes that others have made meanwhile.
 * @typedef {{text: string, plan?: Plan, conflict?: {yaml: string, differences: Difference[]}, error?: string}} Outcome
 */

/** Attempts to write an object whose status keeps changing. */
const MAX_ATTEMPTS = 5;
const NO_FORECAST = { index: '', pods: [], preempted: [], quota: [], notes: [] };

export class Edit {
  isBusy = false;
  isSaved = false;
  /** @type {Outcome | undefined} */
  #outcome;
  /** The stored version that the edit is based on. */
  #base;
  /** The line of the text that holds the resourceVersion. */
  #versionLine;
  #kind;
  #object;
  #path;

  /**
   * @param {Kind} kind
   * @param {{namespace: string, name: string}} object
   * @param {string} yaml The stored object.
   */
  constructor(kind, object, yaml) {
    this.#kind = kind;
    this.#object = object;
    this.#path = objectPath(kind, object);
    this.#base = yaml;
    this.#versionLine = versionLine(yaml);
    this.text = this.#editable(yaml);
  }

  /** The outcome of the last plan or save, unless the text has changed since. */
  get outcome() {
    return this.#outcome?.text === this.text ? this.#outcome : undefined;
  }

  get isChanged() {
    return !this.isSaved && this.text !== this.#editable(this.#base);
  }

  plan() {
    return this.#write(async (yaml, stored) => {
      /** @type {string[]} */
      const warnings = [];
      const result = await replace(this.#path, yaml, { isDryRun: true, onWarning: (text) => warnings.push(text) });
      const differences = this.#differences(stored, result);
      const { namespace, name } = this.#object;
      const object = `${this.#kind.kind} ${namespace ? `${namespace}/` : ''}${name}`;
      const action = differences.length > 0 ? 'update' : 'none';
      const forecast = action === 'update' ? await this.#forecast(yaml) : NO_FORECAST;
      return {
        plan: { ...forecast, changes: [{ object, action, reason: null, checked: true, warnings, differences }] },
      };
    });
  }

  save() {
    return this.#write(async (yaml) => {
      await replace(this.#path, yaml, { isDryRun: false });
      this.isSaved = true;
      return {};
    });
  }

  /**
   * Keeps the text despite a conflict. The new plan shows which changes of others it would undo.
   * @param {string} yaml The stored object.
   */
  rebase(yaml) {
    this.#base = yaml;
    return this.plan();
  }

  /** @param {string} yaml */
  #editable(yaml) {
    return without(yaml, [
      'metadata.managedFields',
      'metadata.generation',
      ...(this.#kind.hasStatus ? ['status'] : []),
    ]);
  }

  /**
   * @param {string} before
   * @param {string} after
   */
  #differences(before, after) {
    const content = (/** @type {string} */ yaml) => without(this.#editable(yaml), ['metadata.resourceVersion']);
    return yamlDifferences(content(before), content(after), this.#kind.id === 'secrets');
  }

  /**
   * Sends the text with the newest resourceVersion, if only the status has changed since the base.
   * @param {(yaml: string, stored: string) => Promise<Partial<Outcome>>} send
   */
  async #write(send) {
    if (this.isBusy) return;
    const { text } = this;
    /** @type {(attempt: number) => Promise<Partial<Outcome>>} */
    const tryOnce = async (attempt) => {
      const problem = this.#check(text);
      if (problem) return { error: problem };
      const stored = await request(this.#path, { accept: YAML_TYPE });
      const differences = this.#differences(this.#base, stored);
      if (differences.length > 0) return { conflict: { yaml: stored, differences } };
      return send(text.replace(this.#versionLine, versionLine(stored)), stored).catch((error) => {
        if (ApiError.from(error).code === 409 && attempt < MAX_ATTEMPTS) return tryOnce(attempt + 1);
        throw error;
      });
    };
    this.isBusy = true;
    redraw();
    this.#outcome = { text, ...(await tryOnce(1).catch((error) => ({ error: ApiError.from(error).message }))) };
    this.isBusy = false;
    redraw();
  }

  /**
   * Finds what the server would accept and ignore.
   * @param {string} text
   */
  #check(text) {
    const documents = text.split(/^---(?=\s|$)/m).filter((it) => /^\s*[^\s#]/m.test(it));
    if (documents.length > 1) return 'The text has several documents. Edit one object here, and use Apply for others.';
    const hasVersion = text.split('\n').some((line) => line.trim() === this.#versionLine);
    return hasVersion ? '' : `Keep the line ${this.#versionLine} in the metadata. It detects changes by others.`;
  }

  /**
   * Where a workload's new pods would run, as `kontiki plan` predicts it.
   * @param {string} yaml
   * @returns {Promise<Omit<Plan, 'changes'>>}
   */
  async #forecast(yaml) {
    if (!WORKLOADS.some((it) => kindId(it) === this.#kind.id)) return NO_FORECAST;
    const unknown = (/** @type {string} */ why) => ({
      ...NO_FORECAST,
      notes: [`Where new pods would run is not known: ${why}`],
    });
    try {
      const [old, edited] = await Promise.all([
        request(this.#path),
        replace(this.#path, yaml, { isDryRun: true, accept: 'application/json' }),
      ]);
      const removed = containerNames(old).find((name) => !containerNames(edited).includes(name));
      if (removed) return unknown(`the edit removes the container ${removed}.`);
      const { apiVersion, kind } = edited;
      const manifest = {
        apiVersion,
        kind,
        metadata: { name: this.#object.name },
        spec: withRemovals(old.spec, edited.spec),
      };
      return await plan(JSON.stringify(manifest), this.#object.namespace);
    } catch (error) {
      return unknown(ApiError.from(error).message);
    }
  }
}

/**
 * @param {Json} workload
 * @returns {string[]}
 */
function containerNames({ spec }) {
  const { containers, initContainers = [] } = (spec.jobTemplate?.spec ?? spec).template.spec;
  return [...containers, ...initContainers].map(({ name }) => name);
}

/**
 * The edited value with a null for each removed field, which is how a manifest removes one.
 * @param {any} old
 * @param {any} edited
 * @returns {unknown}
 */
function withRemovals(old, edited) {
  if (Array.isArray(old) && Array.isArray(edited)) {
    return edited.map((item) => withRemovals(item?.name && old.find((it) => it?.name === item.name), item));
  }
  if (!old || !edited || typeof old !== 'object' || typeof edited !== 'object') return edited ?? null;
  return Object.fromEntries(
    Object.keys({ ...old, ...edited }).map((key) => [key, withRemovals(old[key], edited[key])]),
  );
}
