// Provides a real device that a test can unplug and connect again, behind a link like those of udev.

import { execFileSync } from 'node:child_process'
import { closeSync, openSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { libc } from '../../net/native/ffi.ts'
import { waitFor } from './wait.ts'

const LOOP_CTL_ADD = 0x4c80n
const LOOP_CTL_REMOVE = 0x4c81n

export class LoopDevice {
  /** The link to the device. Like many stable names, it contains a colon. */
  readonly path = `/dev/skep-test-${process.pid}-00:12`
  readonly #directory: string
  #number = 10_000 + (process.pid % 10_000) * 20
  readonly #added = new Set<number>()
  #isConnected = false

  constructor(directory: string) {
    this.#directory = directory
  }

  /** Adds a device whose first line is `text`. */
  connect(text: string, number: 'same' | 'new'): void {
    if (number === 'new') this.#number++
    // The kernel adds a removed loop device again, as an empty one, when a container opens its number.
    if (control(LOOP_CTL_ADD, this.#number)) this.#added.add(this.#number)
    if (!this.#added.has(this.#number)) throw new Error(`cannot add loop${this.#number}`)
    this.#isConnected = true
    const file = join(this.#directory, `${text}.disk`)
    writeFileSync(file, text.padEnd(4_096, '\n'))
    execFileSync('losetup', [`/dev/loop${this.#number}`, file])
    symlinkSync(`loop${this.#number}`, this.path)
  }

  async unplug(): Promise<void> {
    if (!this.#isConnected) return
    this.#isConnected = false
    rmSync(this.path, { force: true })
    execFileSync('losetup', ['--detach', `/dev/loop${this.#number}`])
    await waitFor({ what: 'the removal of the device', timeoutMs: 30_000 }, async () =>
      control(LOOP_CTL_REMOVE, this.#number),
    )
  }

  /** Call this after the containers have stopped. */
  async close(): Promise<void> {
    await this.unplug()
    for (const number of this.#added) control(LOOP_CTL_REMOVE, number)
  }
}

function control(request: bigint, number: number): boolean {
  const fd = openSync('/dev/loop-control', 'r+')
  try {
    return libc().ioctl(fd, request, BigInt(number)) >= 0
  } finally {
    closeSync(fd)
  }
}
