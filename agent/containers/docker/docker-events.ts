// Shares one stream of Docker events among all tasks, and reopens the stream whenever it closes.
//
//   down --(stream opened)--> up --(stream ended)--> down, wait 0.1 0.2 0.4 ... 2 s, try again
//
// Listeners receive `connected` when the stream opens and `lost` when it closes, and again if
// Docker turns out to be stopped. Events can be missed while the stream is closed, so a listener must
// list the containers again after `connected`.
//
// The stream is filtered to exits, removals, health changes and disconnections.
// Without the filter, each run of a health check would wake the agent with three events. A filter by
// label would drop the disconnections, which have no labels.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, number, record, text, texts } from '../../../core/base/loose-json.ts'
import type { Clock } from '../../base/clock.ts'
import { dockerStoppedText } from '../../base/systemd.ts'
import type { ContainerHealth } from '../executor.ts'
import { parseJsonLines } from '../json-lines.ts'
import { nodeLabel, taskLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'
import { parseHealth } from './docker-inspect.ts'
import { seconds } from './docker-logs.ts'

export type EngineEvent =
  | {
      readonly type: 'died'
      readonly taskId: TaskId
      readonly containerId: string
      readonly exitCode: number
    }
  | { readonly type: 'destroyed'; readonly taskId: TaskId; readonly containerId: string }
  | {
      readonly type: 'health'
      readonly taskId: TaskId
      readonly containerId: string
      readonly health: ContainerHealth
    }
  /** Docker also reports this for every container that exits, including those of other programs. */
  | { readonly type: 'disconnected'; readonly containerId: string }
  | { readonly type: 'lost'; readonly reason: string }
  | { readonly type: 'connected' }

export type EngineListener = (event: EngineEvent) => void

const retryMsMin = 100
const retryMsMax = 2_000

export class EngineEvents {
  readonly #client: DockerClient
  readonly #nodeId: NodeId
  readonly #clock: Clock
  readonly #log: Log
  readonly #listeners = new Set<EngineListener>()
  readonly #closing = new AbortController()
  #running: Promise<void> | undefined
  #state: 'unknown' | 'up' | 'down' = 'unknown'
  #reason = ''

  constructor(options: {
    readonly client: DockerClient
    readonly nodeId: NodeId
    readonly clock: Clock
    readonly log: Log
  }) {
    this.#client = options.client
    this.#nodeId = options.nodeId
    this.#clock = options.clock
    this.#log = options.log
  }

  /**
   * Registers a listener and returns a function that removes it. The first event is always
   * `connected` or `lost`. That event is delivered immediately if the state of the connection to
   * Docker is already known.
   */
  listen(listener: EngineListener): () => void {
    this.#listeners.add(listener)
    if (this.#state === 'up') listener({ type: 'connected' })
    if (this.#state === 'down') listener({ type: 'lost', reason: this.#reason })
    this.#running ??= this.#run(this.#closing.signal)
    return () => this.#listeners.delete(listener)
  }

  async close(): Promise<void> {
    this.#closing.abort(new CodedError('unavailable', 'the executor is closed'))
    await this.#running
  }

  async #run(signal: AbortSignal): Promise<void> {
    let retryMs = retryMsMin
    while (!signal.aborted) {
      let reason = 'the event stream ended'
      try {
        const body = await this.#open(signal)
        retryMs = retryMsMin
        this.#state = 'up'
        this.emit({ type: 'connected' })
        for await (const line of parseJsonLines(body)) this.#receive(line)
      } catch (error) {
        reason = reasonOf(error)
      }
      if (signal.aborted) return
      this.#down(reason)
      await this.#clock.sleep(retryMs, signal).catch(() => undefined)
      retryMs = Math.min(retryMs * 2, retryMsMax)
    }
  }

  async #open(signal: AbortSignal): Promise<AsyncIterable<Uint8Array>> {
    // Docker sends the response headers shortly before it subscribes the client to events, so
    // events in between could be missed. The `since` parameter makes Docker send those events too.
    const since = seconds(this.#clock.nowMs())
    // The engine may have been upgraded or reconfigured while the stream was down.
    if (this.#state !== 'up') this.#client.forgetEngine()
    const filters = {
      type: ['container', 'network'],
      event: ['die', 'destroy', 'health_status', 'disconnect'],
    }
    const query = { since, filters }
    return (await this.#client.stream({ method: 'GET', path: '/events', query }, signal)).body
  }

  #down(reason: string): void {
    if (this.#state === 'down' && (reason !== dockerStoppedText || reason === this.#reason)) return
    this.#state = 'down'
    this.#reason = reason
    this.#log('warn', 'engine.lost', { reason })
    this.emit({ type: 'lost', reason })
  }

  #receive(line: JsonRecord): void {
    const actor = record(line['Actor'])
    const attributes = texts(actor['Attributes'])
    const action = text(line['Action'])
    const taskId = asId<TaskId>(attributes[taskLabel] ?? '')
    const containerId = text(actor['ID'])
    if (action === 'disconnect')
      this.emit({ type: 'disconnected', containerId: attributes['container'] ?? '' })
    if (attributes[nodeLabel] !== this.#nodeId || taskId === '') return
    if (action === 'die') {
      const exitCode = number(Number(attributes['exitCode']))
      this.emit({ type: 'died', taskId, containerId, exitCode })
    } else if (action === 'destroy') {
      this.emit({ type: 'destroyed', taskId, containerId })
    } else if (action.startsWith('health_status')) {
      const health = parseHealth(action.slice('health_status:'.length).trim())
      this.emit({ type: 'health', taskId, containerId, health })
    }
  }

  emit(event: EngineEvent): void {
    for (const listener of [...this.#listeners]) listener(event)
  }
}
