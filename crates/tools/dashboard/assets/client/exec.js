// A command that runs in a container with a terminal, over the WebSocket of `pods/exec`.

import { redraw } from '../lib/redraw.js';
import { Backlog } from '../lib/terminal/backlog.js';
import { Emulator } from '../lib/terminal/emulator.js';
import { ApiError, openSocket, request } from './http.js';

/** Each message begins with the number of its channel. */
const [STDIN, STDOUT, STATUS, RESIZE] = [0, 1, 3, 4];
const MAX_MESSAGE_BYTES = 16 * 1024;
/** Input is refused if more than this would wait for the container. */
const MAX_UNSENT_BYTES = 1024 * 1024;
const HANDSHAKE_MS = 20_000;

/** @typedef {{tone: 'idle' | 'bad', text: string}} Ending */

export class ExecSession {
  /** A session cannot be resumed, so the page reports its end instead of reconnecting. */
  isOffline = false;
  isOpen = false;
  /** @type {Ending | undefined} */
  ending;
  /** Why the last input was not sent. */
  warning = '';
  terminal = new Emulator(80, 24, (text) => this.#send(STDIN, text));
  #output = new Backlog((bytes) => {
    this.terminal.write(bytes);
    redraw();
  });
  /** @type {WebSocket | undefined} */
  #socket;
  #url;

  /**
   * The command starts at the first call of `resize`, when the terminal's size is known.
   * @param {string} podPath
   * @param {string} container
   * @param {string[]} command
   */
  constructor(podPath, container, command) {
    const query = new URLSearchParams({ container, stdin: 'true', stdout: 'true', tty: 'true' });
    for (const word of command) query.append('command', word);
    this.#url = `${podPath}/exec?${query}`;
  }

  /** @param {string} text */
  type(text) {
    this.warning = this.#send(STDIN, text) ? '' : 'The input was not sent: at most 1 MiB can wait for the container.';
    if (this.warning) redraw();
  }

  /**
   * @param {number} columns
   * @param {number} rows
   */
  resize(columns, rows) {
    const { screen } = this.terminal;
    this.#socket ??= this.#connect();
    if (columns === screen.columns && rows === screen.rows) return;
    this.terminal.resize(columns, rows);
    this.#sendSize();
    redraw();
  }

  close() {
    this.#end({ tone: 'idle', text: 'The session was closed.' });
  }

  #connect() {
    const socket = openSocket(this.#url, 'v4.channel.k8s.io');
    const timer = setTimeout(() => socket.close(), HANDSHAKE_MS);
    socket.onopen = () => {
      clearTimeout(timer);
      this.isOpen = true;
      this.#sendSize();
      redraw();
    };
    socket.onmessage = ({ data }) => this.#receive(new Uint8Array(data));
    socket.onclose = async () => {
      clearTimeout(timer);
      if (this.ending) return;
      const text = this.isOpen ? 'The connection was lost. The command may still be running.' : await this.#refusal();
      this.#end({ tone: 'bad', text });
    };
    return socket;
  }

  /** A browser hides why a WebSocket was refused. A plain request gets the same error, and starts no command. */
  async #refusal() {
    const error = await request(this.#url).catch((thrown) => thrown);
    if (error instanceof ApiError && !/upgrade/i.test(error.message)) return error.message;
    return 'The connection to the container failed. Check that it is running, and that its node is ready.';
  }

  /** @param {Uint8Array} message */
  #receive(message) {
    const payload = message.subarray(1);
    if (message[0] === STDOUT) this.#output.push(payload);
    if (message[0] === STATUS && payload.length > 0) this.#end(endingOf(JSON.parse(new TextDecoder().decode(payload))));
  }

  /** @param {Ending} ending */
  #end(ending) {
    this.ending ??= ending;
    this.isOpen = false;
    this.#socket?.close();
    redraw();
  }

  #sendSize() {
    const { columns, rows } = this.terminal.screen;
    this.#send(RESIZE, JSON.stringify({ Width: columns, Height: rows }));
  }

  /**
   * @param {number} channel
   * @param {string} text
   * @returns {boolean} False if there is no room for the text.
   */
  #send(channel, text) {
    if (!this.isOpen || !this.#socket) return true;
    const bytes = new TextEncoder().encode(text);
    if (this.#socket.bufferedAmount + bytes.length > MAX_UNSENT_BYTES) return false;
    for (let start = 0; start < bytes.length; start += MAX_MESSAGE_BYTES) {
      this.#socket.send(Uint8Array.of(channel, ...bytes.subarray(start, start + MAX_MESSAGE_BYTES)));
    }
    return true;
  }
}

/**
 * @param {import('./http.js').Json} status
 * @returns {Ending}
 */
function endingOf({ status, message, details }) {
  if (status === 'Success') return { tone: 'idle', text: 'The command has ended.' };
  const code = details?.causes?.find((/** @type {{reason: string}} */ it) => it.reason === 'ExitCode')?.message;
  if (!code) return { tone: 'bad', text: String(message) };
  const hint = code === '126' || code === '127' ? ' If the image has no shell, enter another command.' : '';
  return { tone: 'idle', text: `The command has ended with exit code ${code}.${hint}` };
}
