// The health of the control plane: leader, quorum, certificates, backups and replicas.

import { h } from '../lib/dom.js';
import { bytes, count, duration, exactDuration, number } from '../lib/format.js';
import { icon } from '../ui/icons.js';
import { badge, card } from '../ui/parts.js';
import { table } from '../ui/table.js';

/** @import {Health, Member} from '../client/endpoints.js' */
/** @import {Tone} from '../model/objects.js' */
/** @typedef {{title: string, icon: import('../ui/icons.js').IconName, value: string, detail: string, tone: Tone}} Check */

/**
 * Renewal begins 30 days before the expiry, so a certificate with fewer days left than this has
 * missed its renewal.
 */
const CERTIFICATE_WARNING_DAYS = 21;

/**
 * @param {Health} health
 * @returns {Check[]}
 */
export function checks(health) {
  return [
    { title: 'Leader', icon: 'leader', ...leader(health) },
    { title: 'Fault tolerance', icon: 'shield', ...tolerance(health) },
    { title: 'Certificates', icon: 'lock', ...certificates(health) },
    { title: 'Last backup', icon: 'backup', ...backup(health) },
  ];
}

/** @typedef {(health: Health) => Pick<Check, 'value' | 'detail' | 'tone'>} Finding */

/** @type {Finding} */
const leader = ({ members, term }) => {
  const name = members.find((member) => member.leader)?.name;
  if (!name) return { value: 'No leader', detail: 'Writes wait for an election', tone: 'bad' };
  return { value: name, detail: `Elected in term ${number(term)}`, tone: 'ok' };
};

/** @type {Finding} */
const tolerance = ({ quorum: { voters, up, needed, mayFail } }) => {
  const detail = `${up} of ${count(voters, 'replica')} up, ${needed} needed`;
  if (mayFail === null) return { value: 'No quorum', detail, tone: 'bad' };
  const value = mayFail === 0 ? 'None may fail' : `${mayFail} may fail`;
  return { value, detail, tone: up < voters ? 'warn' : mayFail === 0 ? 'idle' : 'ok' };
};

/** @type {Finding} */
const certificates = ({ certificates: [first] }) => {
  if (!first) return { value: 'Unknown', detail: 'No replica has reported them', tone: 'idle' };
  const { daysLeft, name } = first;
  if (daysLeft < 0) return { value: 'Expired', detail: `Certificate: ${name}`, tone: 'bad' };
  const tone = daysLeft < CERTIFICATE_WARNING_DAYS ? 'warn' : 'ok';
  return { value: `${count(daysLeft, 'day')} left`, detail: `First to expire: ${name}`, tone };
};

/** @type {Finding} */
const backup = ({ backup }) => {
  if (!backup) return { value: 'None', detail: 'No backups are scheduled', tone: 'idle' };
  const { last, lastError, intervalSeconds } = backup;
  const value = last ? `${duration(last.ageSeconds)} ago` : 'None yet';
  // An attempt that succeeds clears the error.
  if (lastError) return { value, detail: `The last attempt failed: ${lastError.message}`, tone: 'bad' };
  const schedule = `every ${exactDuration(intervalSeconds)}`;
  if (!last) return { value, detail: `Scheduled ${schedule}`, tone: 'idle' };
  return {
    value,
    detail: `${bytes(last.sizeBytes)}, ${schedule}`,
    tone: last.ageSeconds > 2 * intervalSeconds ? 'warn' : 'ok',
  };
};

/** @param {Check} check */
export function checkTile({ title, icon: name, value, detail, tone }) {
  return h(
    'section.tile',
    { class: tone, 'aria-label': title },
    h(
      'h2',
      icon(name),
      title,
      tone !== 'idle' &&
        h('span.verdict', { role: 'img', 'aria-label': tone === 'ok' ? 'Healthy' : 'Needs attention' }, icon(tone)),
    ),
    h('p.value', value),
    h('p.muted', detail),
  );
}

/** @param {Health} health */
export function replicaCard({ members }) {
  /** @type {import('../ui/table.js').Column<Member>[]} */
  const columns = [
    { title: 'Name', cell: (member) => [h('span.strong', member.name), h('span.aside', member.apiEndpoint)] },
    { title: 'Role', width: '8.5rem', cell: (member) => badge(role(member)) },
    { title: 'Lag', width: '4.5rem', class: 'number muted', cell: ({ lag }) => (lag === null ? '–' : number(lag)) },
  ];
  return card(
    'Replicas',
    null,
    table(columns, members, (member) => String(member.id)),
  );
}

/**
 * @param {Member} member
 * @returns {{status: string, tone: Tone}}
 */
function role({ away, leader, voter }) {
  if (away) return { status: 'Unreachable', tone: 'bad' };
  if (leader) return { status: 'Leader', tone: 'ok' };
  return voter ? { status: 'Follower', tone: 'idle' } : { status: 'Learner', tone: 'busy' };
}
