// The view in which a manifest is pasted, planned and applied. Only a text that has been planned
// can be applied, and only while its objects are unchanged.

import { apply, plan } from '../client/endpoints.js';
import { ApiError } from '../client/http.js';
import { mayApply } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { bytes } from '../lib/format.js';
import { redraw } from '../lib/redraw.js';
import { defaultNamespace } from '../model/scope.js';
import { button, valueOf } from '../ui/controls.js';
import { card, empty, failure, loading } from '../ui/parts.js';
import { appliedReport, planReport } from './plan.js';

/** @import {Applied, Plan} from '../client/endpoints.js' */
/**
 * The outcome for one text in one namespace.
 * @typedef {{text: string, namespace: string, isBusy?: boolean, plan?: Plan, applied?: Applied, error?: string}} Attempt
 */

const MAX_FILE_BYTES = 1024 * 1024;
const PLACEHOLDER = 'apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: web\n…';

/** The text outlives a visit to another view, but is never stored, because it may hold Secrets. */
let text = '';
/** @type {Attempt | undefined} */
let last;

/** @returns {import('../ui/shell.js').Page} */
export function applyPage() {
  const namespace = defaultNamespace();
  const page = { title: 'Apply', subtitle: 'See what a manifest would change before you apply it', isScoped: true };
  const isAllowed = mayApply(namespace);
  if (!isAllowed)
    return {
      ...page,
      body: h(
        'div.card',
        isAllowed === false ? empty('lock', 'You may not change anything in this namespace') : loading(),
      ),
    };

  const attempt = last?.text === text && last.namespace === namespace ? last : undefined;
  const changes = attempt?.plan?.changes.map(({ action }) => action) ?? [];
  const isApplicable = !attempt?.isBusy && changes.some((action) => action !== 'none') && !changes.includes('refused');
  const applyButton = button('Apply', () => attempt && applyPlan(attempt), {
    isPrimary: isApplicable,
    isDisabled: !isApplicable,
  });
  return {
    ...page,
    body: h(
      'div.columns.workbench',
      card(
        'Manifest',
        h(
          'label.button',
          'Open file',
          h('input.hidden', { type: 'file', accept: '.yaml,.yml,.json', onchange: openFile }),
        ),
        editor(),
        h(
          'footer',
          h('p.muted', `Default namespace: ${namespace}`),
          button('Plan', makePlan, { isPrimary: !isApplicable, isDisabled: !text.trim() || attempt?.isBusy }),
        ),
      ),
      card('Plan', null, h('div.outcome', { 'aria-live': 'polite' }, outcome(attempt)), h('footer', applyButton)),
    ),
  };
}

function editor() {
  return h('textarea', {
    'aria-label': 'YAML or JSON',
    placeholder: PLACEHOLDER,
    spellcheck: 'false',
    autocapitalize: 'off',
    wrap: 'off',
    value: text,
    oninput: (/** @type {Event} */ event) => (text = valueOf(event)),
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === 'Enter' && (event.ctrlKey || event.metaKey) && text.trim()) makePlan();
    },
  });
}

/** @param {Attempt | undefined} attempt */
function outcome(attempt) {
  if (!attempt)
    return empty('apply', 'Nothing planned yet', 'Paste YAML or JSON and select Plan. Planning changes nothing.');
  if (attempt.isBusy) return loading();
  if (attempt.applied) return appliedReport(attempt.applied);
  return attempt.plan ? planReport(attempt.plan) : failure(attempt.error);
}

/** @param {Event} event */
async function openFile(event) {
  const input = /** @type {HTMLInputElement} */ (event.target);
  const file = input.files?.[0];
  input.value = '';
  if (!file) return;
  const refuse = (/** @type {string} */ error) => (last = { text, namespace: defaultNamespace(), error });
  if (file.size > MAX_FILE_BYTES) {
    refuse(`${file.name} is larger than ${bytes(MAX_FILE_BYTES)}. Use kontiki plan for it.`);
    return;
  }
  try {
    const content = new Uint8Array(await file.arrayBuffer());
    // No UTF-8 text begins with either byte of UTF-16's byte order mark.
    const encoding = content[0] === 0xff ? 'utf-16le' : content[0] === 0xfe ? 'utf-16be' : 'utf-8';
    text = new TextDecoder(encoding, { fatal: true }).decode(content);
  } catch {
    refuse(`Failed to read ${file.name} as UTF-8 or UTF-16 text.`);
  }
  redraw();
}

function makePlan() {
  return run(async ({ text, namespace }) => ({ plan: await plan(text, namespace) }));
}

/** @param {Attempt} planned */
function applyPlan({ text, namespace, plan }) {
  return run(async () => {
    try {
      return { applied: await apply(text, namespace, plan?.index ?? '') };
    } catch (thrown) {
      const { message, isTransient } = ApiError.from(thrown);
      return {
        error: isTransient ? `${message} Some objects may have been applied: plan again to see what is left.` : message,
      };
    }
  });
}

/** @param {(attempt: Attempt) => Promise<Partial<Attempt>>} work */
async function run(work) {
  const attempt = (last = { text, namespace: defaultNamespace(), isBusy: true });
  redraw();
  const result = await work(attempt).catch((error) => ({ error: ApiError.from(error).message }));
  Object.assign(attempt, result, { isBusy: false });
  redraw();
}
