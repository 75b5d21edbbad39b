// Holds a program's output until the emulator has time for it.
//
// A WebSocket cannot be paused, and a program such as `yes` writes faster than the emulator reads.
// If each message were emulated as it arrives, the prompt after Ctrl+C would wait behind everything
// that the browser and the network have buffered. So old output is skipped when too much waits.

export const MAX_BACKLOG_BYTES = 2 * 1024 * 1024;
/** What a full backlog keeps, which is enough to fill the scrollback. */
const KEPT_BYTES = MAX_BACKLOG_BYTES / 2;
/** After this much output, the emulator pauses for input, drawing and further messages. */
export const SLICE_BYTES = 32 * 1024;
const PAUSE_MS = 4;
/** CAN ends an escape sequence or a control string whose rest was skipped. */
const CANCEL = Uint8Array.of(0x18);

export class Backlog {
  #buffer = new Uint8Array(MAX_BACKLOG_BYTES);
  #start = 0;
  #end = 0;
  /** The number of bytes that may be written before the next pause. */
  #budget = SLICE_BYTES;
  #write;

  /** @param {(bytes: Uint8Array) => void} write Must not keep the bytes, which are overwritten. */
  constructor(write) {
    this.#write = write;
  }

  /** @param {Uint8Array} bytes */
  push(bytes) {
    for (let start = 0; start < bytes.length; start += SLICE_BYTES) {
      const part = bytes.subarray(start, start + SLICE_BYTES);
      if (this.#end + part.length > MAX_BACKLOG_BYTES) this.#makeRoom();
      this.#buffer.set(part, this.#end);
      this.#end += part.length;
    }
    this.#drain();
  }

  #makeRoom() {
    const first = Math.max(this.#start, this.#end - KEPT_BYTES);
    if (first > this.#start) this.#write(CANCEL);
    this.#buffer.copyWithin(0, first, this.#end);
    [this.#start, this.#end] = [0, this.#end - first];
  }

  #drain() {
    const bytes = this.#buffer.subarray(this.#start, Math.min(this.#start + this.#budget, this.#end));
    if (bytes.length === 0) return;
    this.#start += bytes.length;
    this.#budget -= bytes.length;
    if (this.#budget === 0) setTimeout(() => this.#resume(), PAUSE_MS);
    this.#write(bytes);
  }

  #resume() {
    this.#budget = SLICE_BYTES;
    this.#drain();
  }
}
