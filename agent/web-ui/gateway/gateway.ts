// Connects the clients of the web UI's domain to the server process, and that process to the API. The
// process runs only while the web UI is in use. Only the loss of that process fails the whole feature.

import { once } from 'node:events'
import type { Duplex } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import type { CredentialId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { Command } from '../../../core/command/command.ts'
import type { Author } from '../../../core/object/access/author.ts'
import { readText } from '../../../net/base/streams.ts'
import { readToken } from '../../../net/secure/join-token.ts'
import { anything, struct, text } from '../../../net/wire/check.ts'
import type { Mux } from '../../../net/wire/mux.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { joinStreams } from '../../../net/wire/stream-failure.ts'
import type { KeyServiceParts } from '../../access/key-service.ts'
import { ownProgram, startWithDescriptor } from '../../base/child.ts'
import type { FeatureScope } from '../../base/feature.ts'
import { openLocalMux } from '../../peers/local-mux.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import { checkSession, makeSession } from './session.ts'

export interface GatewayOptions extends FeatureScope {
  readonly node: KeyServiceParts['node'] & {
    readonly submit: (command: Command) => Promise<unknown>
  }
  /** Returns the ID of the access key with this secret. Throws `unauthenticated`. */
  readonly admit: (secret: string) => Promise<CredentialId>
  readonly serveScoped: (connection: Duplex, author: Author) => Promise<void>
  readonly log: Log
  /** Reports an exception that has failed one request, here or in the server process. */
  readonly onBug: (error: unknown) => void
}

interface ServerProcess {
  readonly mux: Mux
  readonly kill: () => void
}

/** This is longer than the period in which the process counts login attempts. */
const idleMs = 5 * minuteMs
const sessionCheckMs = 2_000
const address = text(64)
const readClient = struct('header', {
  nodeId: anything,
  header: struct('target', { client: struct('client', { address }) }),
})
/** `secret` is an access key in a login, and otherwise the token of a session. */
const readClaim = struct('claim', { secret: text(4_096), address })
const readBug = struct('bug', { message: text(4_096), stack: text(4_096) })

export class Gateway {
  readonly #options: GatewayOptions
  #process: Promise<ServerProcess> | undefined
  #clientCount = 0
  #cancelIdle = (): void => undefined

  constructor(options: GatewayOptions) {
    this.#options = options
  }

  /** Serves a stream of the traffic process (agent/traffic/process/mesh-streams.ts). */
  async serve(stream: MuxStream): Promise<void> {
    const { client } = readClient(stream.header).header
    this.#cancelIdle()
    this.#clientCount++
    try {
      this.#process ??= this.#start().catch((error: unknown) => {
        this.#options.fail(error)
        throw new CodedError('unavailable', 'the server of the web UI cannot be started')
      })
      const { mux } = await this.#process
      await stream.write(new Uint8Array(1))
      await joinStreams(stream, mux.openStream('client', client))
    } catch (error) {
      if (error instanceof CodedError) throw error
      this.#options.onBug(error)
      throw new CodedError('internal', 'the request has failed because of a bug in Skep')
    } finally {
      if (--this.#clientCount === 0)
        this.#cancelIdle = this.#options.clock.after(idleMs, () => this.close())
    }
  }

  async close(): Promise<void> {
    const ending = this.#process
    this.#process = undefined
    const process = await ending?.catch(() => undefined)
    process?.kill()
    process?.mux.destroy()
  }

  async #start(): Promise<ServerProcess> {
    const { clock, fail, onBug } = this.#options
    const child = await startWithDescriptor([...ownProgram(), '__web-ui'], undefined)
    const started = this.#process
    const mux = openLocalMux({
      input: child.output,
      output: child.input,
      isAgent: true,
      clock,
      onStream: (stream) => this.#serveApi(stream),
      onRequest: (kind, body) => {
        if (kind === 'bug') return onBug(Object.assign(new Error(), readBug(body)))
        return kind === 'login' ? this.#logIn(body) : this.#authorOf(body)
      },
      onFault: onBug,
    })
    void Promise.allSettled([readText(child.reports), once(child.output, 'close')]).then(
      ([report]) => {
        const reason = (report.status === 'fulfilled' && report.value) || 'it was killed'
        if (this.#process === started) fail(new Error(`the server process has ended: ${reason}`))
      },
    )
    return { mux, kill: child.kill }
  }

  async #logIn(body: unknown): Promise<string> {
    const { node, admit, log } = this.#options
    const { secret: key, address } = readClaim(body)
    const secret = readToken(key, 'SKEPKEY')?.secret
    try {
      if (secret === undefined) {
        const problem =
          'this is not an access key: paste the whole line that "agent key create" printed, which begins with SKEPKEY-1-'
        throw new CodedError('unauthenticated', problem)
      }
      const id = await admit(secret)
      // A login must work without a leader, because that is when the web UI is needed most.
      log('info', 'web-ui.login', { key: node.stale().view.get('credential', id)?.name, address })
      node.submit({ type: 'web-ui.login', id, address }).catch((error: unknown) => {
        if (!(error instanceof CodedError)) this.#options.onBug(error)
      })
      return makeSession(node.stale().view, id, node.leaderTime().nowMs)
    } catch (error) {
      if (!(error instanceof CodedError) || error.code !== 'unauthenticated') throw error
      throw new CodedError(error.code, error.message.replace('check AGENT_KEY', 'check the key'))
    }
  }

  #authorOf(claim: unknown): Author {
    const { node } = this.#options
    const { secret, address } = readClaim(claim)
    const id = checkSession(node.stale().view, secret, node.leaderTime().nowMs)
    return { type: 'key', id, address, isWebSession: true }
  }

  async #serveApi(stream: MuxStream): Promise<void> {
    const { serveScoped, clock, onBug } = this.#options
    const author = this.#authorOf(stream.header)
    const connection = asDuplex(stream, new Uint8Array(0))
    // An open tab follows a stream, which must end with the session.
    const check = (): void => {
      try {
        this.#authorOf(stream.header)
        cancelCheck = clock.after(sessionCheckMs, check)
      } catch (error) {
        connection.destroy()
        if (!(error instanceof CodedError)) onBug(error)
      }
    }
    let cancelCheck = clock.after(sessionCheckMs, check)
    await serveScoped(connection, author).finally(() => cancelCheck())
  }
}
