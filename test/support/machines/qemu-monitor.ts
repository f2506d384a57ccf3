// A client for the QEMU Machine Protocol (QMP), which sends one JSON object on each line.
//
//   -> {"execute":"query-status"}     <- {"return":{"running":true}}     <- {"event":"RESET"}

import { createConnection, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { waitFor } from '../wait.ts'

interface Line {
  readonly return?: unknown
  readonly error?: { readonly desc: string }
  readonly event?: string
}

interface Question {
  readonly resolve: (answer: unknown) => void
  readonly reject: (error: Error) => void
}

export class QemuMonitor {
  readonly #socket: Socket
  readonly #questions: Question[] = []

  readonly #describe: () => string

  private constructor(socket: Socket, describe: () => string) {
    this.#socket = socket
    this.#describe = describe
    const lines = createInterface({ input: socket })
    lines.on('error', () => undefined) // The socket's 'close' follows.
    lines.on('line', (text) => {
      const line = JSON.parse(text) as Line
      // The line is a greeting or an event.
      if (!('return' in line) && line.error === undefined) return
      const question = this.#questions.shift()
      if (line.error === undefined) question?.resolve(line.return)
      else question?.reject(new Error(`qemu: ${line.error.desc}`))
    })
    socket.on('close', () => {
      for (const { reject } of this.#questions.splice(0)) reject(this.#ended())
    })
  }

  /**
   * Waits until qemu listens on the socket, and connects. `describe` returns qemu's output for
   * error messages.
   */
  static async open(path: string, describe: () => string): Promise<QemuMonitor> {
    const what = 'monitor of qemu'
    const socket = await waitFor({ what, timeoutMs: 60_000, describe }, () => connect(path))
    const monitor = new QemuMonitor(socket, describe)
    await monitor.ask('qmp_capabilities')
    return monitor
  }

  /** Sends a command and returns its result. Responses arrive in the order of the commands. */
  ask(execute: string, words: Readonly<Record<string, unknown>> = {}): Promise<unknown> {
    return new Promise((resolve, reject) => {
      if (this.#socket.destroyed) reject(this.#ended())
      this.#questions.push({ resolve, reject })
      this.#socket.write(`${JSON.stringify({ execute, arguments: words })}\n`)
    })
  }

  /** Waits until the machine's snapshot has been loaded or saved. */
  async awaitMigration(timeoutMs: number): Promise<void> {
    await waitFor({ what: 'state of the machine', timeoutMs, everyMs: 100 }, async () => {
      const { status } = (await this.ask('query-migrate')) as { status?: string }
      return status === 'completed'
    })
  }

  close(): void {
    this.#socket.destroy()
  }

  #ended(): Error {
    return new Error(`qemu has exited: ${this.#describe()}`)
  }
}

function connect(path: string): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const socket = createConnection(path)
    socket.once('connect', () => resolve(socket))
    socket.once('error', reject)
  })
}
