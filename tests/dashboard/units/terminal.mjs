// The terminal's emulator, and what it sends for keys and pasted text.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Backlog, MAX_BACKLOG_BYTES, SLICE_BYTES } from '../../../crates/tools/dashboard/assets/lib/terminal/backlog.js';
import { Emulator } from '../../../crates/tools/dashboard/assets/lib/terminal/emulator.js';
import { encodeKey, encodePaste } from '../../../crates/tools/dashboard/assets/lib/terminal/keys.js';
import { MAX_SCROLLBACK } from '../../../crates/tools/dashboard/assets/lib/terminal/screen.js';
import { splitWords } from '../../../crates/tools/dashboard/assets/views/terminal.js';

/** In the tests' output, `^` stands for ESC. */
function write(terminal, output) {
  // Byte by byte, because a message can end anywhere.
  for (const byte of Buffer.from(output.replaceAll('^', '\x1b'))) terminal.write(Uint8Array.of(byte));
  return terminal;
}

function after(output, replies = []) {
  return write(new Emulator(6, 4, (text) => replies.push(text)), output);
}

function text(lines) {
  return lines.map((line) => line.characters.join('').trimEnd()).join('|');
}

const FULL = 'aaaaaa\r\nbbbbbb\r\ncccccc\r\ndddddd';

for (const [name, output, expected] of [
  ['the last column wraps only at the next character', 'abcdef\r\nabcdefg', 'abcdef|abcdef|g|'],
  ['wrapping can be turned off', '^[?7labcdefgh', 'abcdeh|||'],
  ['backspace and tab move without erasing', 'abc\b\bX\tY', 'aXc  Y|||'],
  ['the cursor stays on the screen', '^[99;99HZ^[99A^[99DA^[2;3HB^[B^[2CC', 'A|  B|     C|     Z'],
  ['parts of lines are erased', `${FULL}^[1;3H^[K^[2;3H^[1K^[3;3H^[2K^[4;3H^[2X`, 'aa|   bbb||dd  dd'],
  ['the screen is erased below the cursor', `${FULL}^[2;3H^[J`, 'aaaaaa|bb||'],
  ['the screen is erased above the cursor', `${FULL}^[2;3H^[1J`, '|   bbb|cccccc|dddddd'],
  ['characters are inserted and deleted', 'abcdef^[2G^[2@\r\nabcdef^[2G^[2P\r\nabc\r^[4hX', 'a  bcd|adef|Xabc|'],
  ['a region scrolls up alone', `${FULL}^[2;3r^[3;1H\nX`, 'aaaaaa|cccccc|X|dddddd'],
  ['a region scrolls down alone', `${FULL}^[2;3r^[2;1H^MX`, 'aaaaaa|X|bbbbbb|dddddd'],
  ['lines are inserted within the region', `${FULL}^[1;3r^[2;1H^[L`, 'aaaaaa||bbbbbb|dddddd'],
  ['lines are deleted within the region', `${FULL}^[1;3r^[2;1H^[99M`, 'aaaaaa|||dddddd'],
  ['origin mode counts from the region', '^[2;3r^[?6h^[1;1HA^[9;1HB', '|A|B|'],
  ['the cursor is saved and restored', 'a^7^[3;3Hb^8c', 'ac||  b|'],
  ['the alternate screen starts empty', 'shell^[?1049h^[Hvi', 'vi|||'],
  ['the main screen comes back', 'sh^[?1049h^[Hvi\n\n\n\n\n^[?1049l$', 'sh$|||'],
  ['lines are drawn, and characters repeated', '^(0lq^[2bk^(Bq', '┌───┐q|||'],
  ['wide characters take two cells, and wrap whole', 'é日本語', 'é日本|語||'],
  ['half of a wide character is not left behind', '日本^[2GX', ' X本|||'],
  ['combining marks take no cell', 'e\u0301x^[2GY', 'e\u0301Y|||'],
  ['strings and unknown sequences show nothing', '^]0;title\x07a^]52;c;eA==^\\b^P+q1^\\c^[>4;2m^[2 qd', 'abcd|||'],
  ['an overlong sequence is ignored', `a^[${'1;'.repeat(500)}Hb`, 'ab|||'],
  ['a reset clears everything', `${FULL}^[2;3r^(0^cq`, 'q|||'],
]) {
  test(name, () => assert.equal(text(after(output).screen.lines), expected));
}

test('colours come from the palette, the cube and RGB', () => {
  const { styles } = after('^[1;31ma^[22;38;5;196;104mb^[38:2::1:2:3mc^[0;48;2;4;5;6;7md^[me').screen.lines[0];
  assert.deepEqual(
    styles.map(({ foreground, background, bold, inverse }) => [foreground, background, bold, inverse]),
    [
      ['var(--ansi-1)', '', true, false],
      ['rgb(255 0 0)', 'var(--ansi-12)', false, false],
      ['rgb(1 2 3)', 'var(--ansi-12)', false, false],
      ['', 'rgb(4 5 6)', false, true],
      ['', '', false, false],
    ],
  );
  assert.equal(after('^[44m^[2J').screen.lines[3].styles[5].background, 'var(--ansi-4)');
});

test('the scrollback keeps the newest lines', () => {
  const { screen } = after(Array.from({ length: MAX_SCROLLBACK + 10 }, (_, number) => number).join('\r\n'));
  assert.equal(screen.scrollback.length, MAX_SCROLLBACK);
  assert.equal(text(screen.scrollback.slice(0, 1)), '6');
});

test('a smaller and then larger window loses no text', () => {
  const terminal = after(FULL);
  terminal.resize(3, 2);
  assert.equal(text(terminal.screen.lines), 'cccccc|dddddd');
  terminal.resize(8, 5);
  assert.equal(text(write(terminal, '\r\n$').screen.lines), 'aaaaaa|bbbbbb|cccccc|dddddd|$');
});

test('queries are answered, but never with text of the program', () => {
  const replies = [];
  after('^[2;3H^[6n^]0;rm -rf\x07^[21t^P$qm^\\^[c', replies);
  assert.deepEqual(replies, ['\x1b[2;3R', '\x1b[?1;2c']);
});

test('no output breaks the screen', () => {
  const pieces = [
    ...'^^^[[[;;?0123456789@ABCDHJKLMPSTXbdhlmr\r\n\t\b日\u0301',
    '^[?1049h',
    '^[?1049l',
    '^[4h',
    '^[44m',
  ];
  const terminal = after('');
  let seed = 1;
  const random = (limit) => (seed = (seed * 48271) % 2147483647) % limit;
  for (let round = 0; round < 2000; round++) {
    const [columns, rows] = [2 + random(9), 2 + random(9)];
    terminal.resize(columns, rows);
    write(terminal, Array.from({ length: 60 }, () => pieces[random(pieces.length)]).join(''));
    const { x, y, lines } = terminal.screen;
    assert.ok(x >= 0 && x < columns && y >= 0 && y < rows && lines.length === rows, `round ${round}`);
    for (const { characters, styles } of lines) assert.ok(characters.length === styles.length && styles.length <= 10);
  }
});

/** The text that a backlog writes for these messages and a prompt. */
function throughBacklog(messages) {
  return new Promise((resolve) => {
    let written = '';
    const backlog = new Backlog((bytes) => {
      assert.ok(bytes.length <= SLICE_BYTES);
      written += Buffer.from(bytes);
      if (bytes.at(-1) === '$'.charCodeAt(0)) resolve(written);
    });
    for (const message of [...messages, '$']) backlog.push(Buffer.from(message));
  });
}

test('output that fits into the backlog is written whole and in order', async () => {
  const messages = Array.from({ length: 50_000 }, (_, number) => `${number}\r\n`);
  assert.equal(await throughBacklog(messages), `${messages.join('')}$`);
});

test('a flood is skipped up to its newest output', async () => {
  const flood = ['y\r\n'.repeat(MAX_BACKLOG_BYTES), ...Array(10_000).fill('y\r\n'.repeat(1000))];
  const written = await throughBacklog(['\x1b]0;', ...flood, 'end\r\n']);
  assert.ok(written.length < MAX_BACKLOG_BYTES + 2 * SLICE_BYTES);
  // The control string's terminator may be among the skipped bytes, so the string has to end there.
  const terminal = after('');
  terminal.write(Buffer.from(written.slice(0, 2 * SLICE_BYTES) + written.slice(-20)));
  assert.equal(text(terminal.screen.lines), 'y|y|end|$');
});

test('keys are sent as xterm sends them', () => {
  for (const [key, expected, applicationCursor] of [
    [{ key: 'ArrowUp' }, '\x1b[A'],
    [{ key: 'ArrowUp' }, '\x1bOA', true],
    [{ key: 'ArrowLeft', ctrlKey: true }, '\x1b[1;5D'],
    [{ key: 'Delete' }, '\x1b[3~'],
    [{ key: 'F1' }, '\x1bOP'],
    [{ key: 'c', ctrlKey: true }, '\x03'],
    [{ key: 'b', altKey: true }, '\x1bb'],
    [{ key: 'a' }, undefined],
    [{ key: '@', ctrlKey: true, altKey: true }, undefined],
    [{ key: 'V', ctrlKey: true, shiftKey: true }, undefined],
    [{ key: 'Tab', shiftKey: true }, undefined],
  ]) {
    assert.equal(encodeKey(key, { applicationCursor }), expected, JSON.stringify(key));
  }
});

test('pasted text cannot end its brackets', () => {
  assert.equal(encodePaste('a\r\nb\x1b[201~\tc\n', { bracketedPaste: true }), '\x1b[200~a\rb[201~\tc\r\x1b[201~');
});

test('a command is split at spaces outside of quotes', () => {
  assert.deepEqual(splitWords(` psql  -c "select 'a b'" --x='1 2'`), ['psql', '-c', "select 'a b'", '--x=1 2']);
});
