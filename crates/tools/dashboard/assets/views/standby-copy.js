// The standby copy of a claim's volume, as `kontiki volume list` shows it.

import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { duration } from '../lib/format.js';
import { card, facts, note } from '../ui/parts.js';

/** @typedef {{node: string, name: string}} CopyLocation */
/** @typedef {{standby?: CopyLocation, fencing?: string, copyProblem?: string, promotionProblem?: string}} StandbyRecord */

const RECORD = 'storage.kontiki.io/standby';
const POLLING = { everyMs: 10_000, isOptional: true };

/**
 * The card for a claim's page; nothing for a volume of another class, or if the viewer may not read it.
 * @param {string | undefined} volumeName
 */
export function standbyCopy(volumeName) {
  if (!volumeName || !may('get', { group: '', plural: 'persistentvolumes' }, '', { name: volumeName })) return false;
  const volume = poll(`/api/v1/persistentvolumes/${encodeURIComponent(volumeName)}`, POLLING).value;
  const record = parse(volume?.metadata.annotations?.[RECORD]);
  if (!record) return false;
  const { standby, fencing, copyProblem, promotionProblem } = record;
  return card(
    'Standby copy',
    null,
    h(
      'div.padded.backups-summary',
      facts([
        ['Node', standby?.node ?? 'None'],
        ['Age', standby && ageOf(standby)],
        ['Promotion', fencing === 'Armed' && !promotionProblem ? 'Automatic' : h('code', 'kontiki retire')],
      ]),
      copyProblem && note('bad', `The copy is not being updated: ${copyProblem}`),
      promotionProblem && note('warn', `The standby would not be promoted automatically: ${promotionProblem}`),
    ),
  );
}

/**
 * @param {string | undefined} json
 * @returns {StandbyRecord | null}
 */
function parse(json) {
  try {
    return JSON.parse(json ?? 'null');
  } catch {
    return null;
  }
}

/**
 * The standby's node is asked, because only it knows what has arrived.
 * @param {CopyLocation} standby
 */
function ageOf({ node, name }) {
  if (!may('get', { group: '', plural: 'nodes' }, '', { name: node, subresource: 'proxy' })) return 'Unknown';
  const listing = poll(`/api/v1/nodes/${encodeURIComponent(node)}/proxy/volumes?periodic`, POLLING);
  /** @type {{name: string, ageSeconds?: number}[]} */
  const directories = listing.value?.directories ?? [];
  const copy = directories.find((it) => it.name === name);
  if (!copy || listing.error) return 'Unknown';
  return copy.ageSeconds === undefined ? 'Not complete yet' : duration(copy.ageSeconds);
}
