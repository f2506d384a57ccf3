// A ByteStream whose peer and clock are controlled by the test. Like a socket, it buffers incoming
// data while it is paused, and overwrites each read buffer after delivering it.

import type { ByteStream, ByteStreamUser } from '../../../net/web/connection.ts'

export class MemoryStream implements ByteStream {
  state: 'open' | 'ended' | 'closed' | 'reset' = 'open'
  timeMs = 0
  /** Everything that was written, with one character for each byte. */
  text = ''
  /** The stream reports backpressure when `text` reaches this length. */
  room = Number.POSITIVE_INFINITY
  isPaused = false
  #user: ByteStreamUser | undefined
  readonly #unread: (Buffer | 'end')[] = []
  readonly #soon: (() => void)[] = []

  /** The status codes of all responses so far. */
  get statuses(): readonly number[] {
    return [...this.text.matchAll(/HTTP\/1\.1 (\d{3})/g)].map(([, status]) => Number(status))
  }

  use(user: ByteStreamUser): void {
    this.#user = user
  }

  write(bytes: Uint8Array): boolean {
    return this.writeText(Buffer.from(bytes).toString('latin1'))
  }

  writeText(text: string): boolean {
    if (this.state === 'open') this.text += text
    return this.text.length < this.room
  }

  pause(): void {
    this.isPaused = true
  }

  resume(): void {
    this.isPaused = false
  }

  end(): void {
    this.state = 'ended'
  }

  close(): void {
    this.state = 'closed'
    this.#user = undefined
  }

  reset(): void {
    this.state = 'reset'
    this.#user = undefined
  }

  resetAfterDelivery(): void {
    this.reset()
  }

  soon(act: () => void): void {
    this.#soon.push(act)
  }

  nowMs(): number {
    return this.timeMs
  }

  /** Delivers each text as a separate read. */
  receive(...texts: readonly string[]): this {
    for (const text of texts) this.#unread.push(Buffer.from(text, 'latin1'))
    return this.settle()
  }

  receiveEnd(): this {
    this.#unread.push('end')
    return this.settle()
  }

  drain(): this {
    this.room = Number.POSITIVE_INFINITY
    this.#user?.onDrain()
    return this.settle()
  }

  /** Runs pending callbacks and reads until none is left. */
  settle(): this {
    for (;;) {
      for (let act = this.#soon.shift(); act !== undefined; act = this.#soon.shift()) act()
      const next = this.isPaused ? undefined : this.#unread.shift()
      if (next === undefined) return this
      if (next === 'end') this.#user?.onEnd()
      else {
        this.#user?.onData(next)
        next.fill(0xee)
      }
    }
  }
}
