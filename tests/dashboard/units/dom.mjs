// Updates keep elements, and with them the focus and the text of fields.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { h, render } from '../../../crates/tools/dashboard/assets/lib/dom.js';

/** The part of an element that `render` uses for children without attributes. */
class FakeElement {
  childNodes = [];

  get firstChild() {
    return this.childNodes[0];
  }

  get nextSibling() {
    return this.parent.childNodes[this.parent.childNodes.indexOf(this) + 1];
  }

  contains(node) {
    return node === this;
  }

  remove() {
    this.parent?.childNodes.splice(this.parent.childNodes.indexOf(this), 1);
  }

  insertBefore(node, next) {
    node.remove();
    node.parent = this;
    this.childNodes.splice(next ? this.childNodes.indexOf(next) : this.childNodes.length, 0, node);
  }
}

globalThis.document = { createElement: () => new FakeElement() };

function elementsAfter(parent, children) {
  render(parent, children);
  return [...parent.childNodes];
}

test('an element is kept when a sibling appears at the position that equals its key', () => {
  const parent = new FakeElement();
  const [keyed] = elementsAfter(parent, [false, false, h('div', { key: 1 })]);
  assert.equal(elementsAfter(parent, [false, h('div'), h('div', { key: 1 })]).indexOf(keyed), 1);
});

test('siblings with the same key keep their elements', () => {
  const parent = new FakeElement();
  const draw = () => elementsAfter(parent, [h('div', { key: 'a' }), h('div', { key: 'a' })]);
  const [before, after] = [draw(), draw()];
  assert.deepEqual(
    after.map((element) => before.indexOf(element)),
    [0, 1],
  );
});
