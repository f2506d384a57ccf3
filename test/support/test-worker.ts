// Runs a worker on a lab host that sends whatever the test specifies. It is built from Skep's own
// modules and joins with a real token, but runs no containers. Tests use it to check what a
// compromised worker can do. It connects only to the lab's nodes.

import { type ChildProcess, spawn } from 'node:child_process'
import { join } from 'node:path'
import { CodedError, type ErrorCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { NodeDescription } from '../../core/object/node.ts'
import type { TaskReport } from '../../core/object/task.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Host } from './lab.ts'
import type { Assigned, Order } from './programs/test-worker.program.ts'

interface Answer {
  readonly number: number
  readonly value?: unknown
  readonly error?: { readonly code: ErrorCode; readonly message: string }
}

/**
 * Starts a test worker on the host and joins the cluster with the token. Call `close` to stop it.
 */
export async function startTestWorker(host: Host, token: string): Promise<TestWorker> {
  const worker = new TestWorker(host)
  await worker.join(token)
  return worker
}

export class TestWorker {
  readonly #host: Host
  readonly #child: ChildProcess
  readonly #waiting = new Map<number, (answer: Answer) => void>()
  #number = 0
  #session = 0

  constructor(host: Host) {
    this.#host = host
    const [enter = '', ...rest] = host.enter
    const program = join(import.meta.dirname, 'programs/test-worker.program.ts')
    const command = [process.execPath, '--disable-warning=ExperimentalWarning', program]
    this.#child = spawn(enter, [...rest, ...command], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
      serialization: 'advanced',
    })
    const started = Promise.withResolvers<Answer>()
    this.#waiting.set(0, started.resolve)
    this.#started = started.promise
    this.#child.on('message', (answer: Answer) => {
      this.#waiting.get(answer.number)?.(answer)
      this.#waiting.delete(answer.number)
    })
    this.#child.on('exit', () => {
      const error = { code: 'unavailable', message: 'the test worker has exited' } as const
      for (const [number, settle] of this.#waiting) settle({ number, error })
    })
  }

  readonly #started: Promise<Answer>

  async join(token: string): Promise<void> {
    await this.#started
    await this.#order({ type: 'join', token })
  }

  /** Opens a session. The fields in `said` extend or override what a normal worker would send. */
  open(
    said: Omit<Partial<SessionOpen>, 'description'> & {
      readonly description?: Partial<NodeDescription>
    } = {},
  ): Promise<unknown> {
    const { name, address } = this.#host
    const body = {
      session: `${++this.#session}`,
      incarnation: 'test',
      address,
      reports: [],
      tableIndex: 0,
      sentAtMs: Date.now(),
      ...said,
      description: {
        hostname: name,
        platform: { architecture: 'x86_64', os: 'linux' },
        resources: { nanoCpus: 4e9, memoryBytes: 8 * 2 ** 30, generic: [] },
        engine: { version: '1', labels: {}, plugins: [] },
        runtime: 'embedded',
        agentVersion: '1',
        listenPort: 2377,
        network: { addresses: [address], routes: [], port: 2377, hasAes: true, missing: [] },
        ...said.description,
      },
    }
    return this.ask('session.open', body)
  }

  /** Sends status reports for tasks, which may belong to other nodes. */
  async report(...reports: readonly TaskReport[]): Promise<void> {
    const body = { session: `${this.#session}`, reports, sentAtMs: Date.now() }
    await this.#order({ type: 'tell', kind: 'session.report', body })
  }

  /** Sends a request to a manager. Throws the manager's error if the request is rejected. */
  ask(kind: string, body: unknown): Promise<unknown> {
    return this.#order({ type: 'ask', kind, body })
  }

  /**
   * Opens a stream to a node and returns the first bytes, or undefined if the stream closes without
   * data.
   */
  async stream(
    to: { readonly nodeId: NodeId; readonly address: string },
    kind: string,
    header: unknown,
  ): Promise<Uint8Array | undefined> {
    return (await this.#order({ type: 'stream', to, kind, header })) as Uint8Array | undefined
  }

  /** Returns what the managers have assigned to this worker. */
  async look(): Promise<Assigned> {
    return (await this.#order({ type: 'look' })) as Assigned
  }

  close(): void {
    if (this.#child.connected) this.#child.disconnect()
  }

  async #order(order: Order): Promise<unknown> {
    const number = ++this.#number
    const { promise, resolve } = Promise.withResolvers<Answer>()
    this.#waiting.set(number, resolve)
    this.#child.send({ number, order })
    const { value, error } = await promise
    if (error !== undefined) throw new CodedError(error.code, error.message)
    return value
  }
}
