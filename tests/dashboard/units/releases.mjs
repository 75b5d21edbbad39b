// Which release is current, which commit names a build, and the commands that the page offers.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { commitsByImage, groupByProject, undoCommand } from '../../../crates/tools/dashboard/assets/model/releases.js';

function release(namespace, number, outcome, commit) {
  return { namespace, project: 'shop', number, outcome, images: [{ image: 'web:latest', commit }] };
}

test('the current release is the newest that has ended and was not rolled back', () => {
  const outcomes = ['Running', 'RolledBack', 'Failed', 'Succeeded'];
  const all = [release('b', 1, 'Running'), ...outcomes.map((outcome, index) => release('a', 4 - index, outcome))];
  const found = groupByProject(all).map(({ uid, current }) => [uid, current?.number]);
  assert.deepEqual(found, [
    ['a/shop', 2],
    ['b/shop', undefined],
  ]);
});

test('a reused tag is named by the newest release of its namespace that stayed', () => {
  const commits = commitsByImage([
    release('a', 3, 'RolledBack', 'bad'),
    release('a', 2, 'Succeeded', 'new'),
    release('a', 1, 'Succeeded', 'old'),
    release('b', 2, 'Succeeded', undefined),
    release('b', 1, 'Succeeded', 'old'),
    release('c', 1, 'RolledBack', 'bad'),
  ]);
  assert.deepEqual(
    ['a', 'b', 'c'].map((namespace) => commits.get(`${namespace} web:latest`)),
    ['new', undefined, 'bad'],
  );
});

test('the name of a project stays one word of the command', () => {
  const command = undoCommand({ command: 'apply', project: "a'; reboot #", namespace: 'shop', number: 2 });
  assert.equal(command, "kontiki undo --project 'a'\\''; reboot #' -n shop --to 2");
});
