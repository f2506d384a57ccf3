// Runs one step of a followed stack's deployment in a child process (agent/local/revision). The
// daemon thus never holds a repository or the Compose code, and a commit that needs too much time or
// memory ends only the child.

import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { list, shown, text, union } from '../../../net/wire/check.ts'
import { ownProgram, startIsolated } from '../../base/child.ts'
import { Channel } from './channel.ts'
import type { RevisionOptions, RevisionResult } from './contracts.ts'

/** The download may take half of this time. */
const timeoutMs = 600_000
/** The largest commit needs about two thirds of this memory. */
const memoryBytesMax = 384 * 2 ** 20
const memoryIntervalMs = 100
/** The child inherits only the variables with which it finds libraries and CA certificates. */
const inherited = ['LD_LIBRARY_PATH', 'NODE_EXTRA_CA_CERTS', 'SSL_CERT_FILE', 'SSL_CERT_DIR']

const reason = shown(1000)
const names = list(text(8192), 10_000)
const readResult = union<RevisionResult>('result', {
  previewed: { diff: text(2 ** 20), grants: names },
  deployed: {},
  refused: { reason, missingGrants: names },
  failed: { reason },
  unreachable: { reason },
  gone: { reason },
  interrupted: { reason },
})

/** Runs the step and ends the child process. Throws only the signal's reason. */
export async function deployRevision(options: RevisionOptions): Promise<RevisionResult> {
  const { stack, source, revision, auth, step, settings, clock, signal, connect } = options
  signal.throwIfAborted()
  const limit = new AbortController()
  const stop = (problem: string): void => limit.abort(new CodedError('too-large', problem))
  const cancelTimeout = clock.after(timeoutMs, () => stop(`it took ${timeoutMs / 60_000} minutes`))
  let close = (): void => undefined
  try {
    const env = Object.fromEntries(inherited.map((name) => [name, process.env[name]]))
    const child = await startIsolated([...ownProgram(), '__deploy-revision'], env)
    const exited = once(child, 'exit').catch(() => [])
    const channel = new Channel(child.stdin)
    close = () => {
      child.kill('SIGKILL')
      channel.close()
    }
    const watchMemory = async (): Promise<void> => {
      const status = await readFile(`/proc/${child.pid}/status`, 'utf8').catch(() => '')
      if (Number(/^RssAnon:\s*(\d+)/m.exec(status)?.[1]) * 1024 > memoryBytesMax) {
        stop(`it needed more than ${memoryBytesMax / 2 ** 20} MiB of memory`)
      } else if (!limit.signal.aborted) clock.after(memoryIntervalMs, watchMemory)
    }
    void watchMemory()
    channel.send({ type: 'value', value: { stack, source, revision, auth, step, settings } })
    const first = channel.read(child.stdout, connect).next()
    const ended = AbortSignal.any([signal, limit.signal])
    const { done, value } = await untilAborted(first, ended)
    if (done !== true) return readResult(value)
    // The kernel sends SIGKILL when the machine runs out of memory, and V8 aborts when its heap does.
    const [, signalName] = await untilAborted(exited, ended)
    if (signalName !== 'SIGKILL' && signalName !== 'SIGABRT') {
      throw new CodedError('unavailable', 'it ended unexpectedly')
    }
    throw new CodedError('too-large', `it was ended by ${signalName}, probably for lack of memory`)
  } catch (error) {
    signal.throwIfAborted()
    const reason = `the deploying process failed: ${reasonOf(error)}`
    // A revision that exceeds a limit would exceed it at every repetition.
    if (hasCode(error, 'too-large')) return { type: 'failed', reason }
    return { type: 'interrupted', reason }
  } finally {
    cancelTimeout()
    limit.abort()
    close()
  }
}
