// Sends the logs of this node's tasks to a manager that requested them. The node opens a stream to
// that manager and writes the lines in batches. A slow reader applies backpressure.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, text } from '../../net/wire/check.ts'
import {
  encodeLogLines,
  logBundleBytes,
  logKinds,
  readLogRequestMessage,
} from '../../net/wire/log-messages.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import { mergeLogs, type TaskLog } from './log-merge.ts'

export interface LogSenderOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'openStream'>
  readonly executor: Pick<Executor, 'logs'>
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

const ticketTextMax = 64
/** The estimated overhead of a line in addition to its text. */
const lineBytes = 64

const readTicket = field('logs', 'ticket', text(ticketTextMax))

/** Returns the handler for log requests. The handler responds once the stream is open. */
export function createLogSender(options: LogSenderOptions): RequestHandler {
  const { ownId, peers, executor, clock, log } = options
  return {
    from: ['manager'],
    handle: async (peer, body, { signal }) => {
      const request = readLogRequestMessage(body)
      const header = { ticket: readTicket(body) }
      const stream = await peers.openStream(peer.nodeId, logKinds.stream, header, { signal })
      const lines = mergeLogs(executor, { ...request, nodeId: ownId, signal: stream.signal })
      sendLines(lines, { stream, clock }).catch((error: unknown) => {
        if (error instanceof CodedError) return stream.reset(error)
        log('error', 'logs.failed', { error: reasonOf(error) })
        stream.reset(new CodedError('internal', `node ${ownId} cannot read its logs`))
      })
      return {}
    },
  }
}

/**
 * Writes log lines to the stream. A full batch is sent immediately, and a smaller batch waits
 * briefly for more lines.
 */
async function sendLines(
  logs: AsyncIterable<readonly TaskLog[]>,
  { stream, clock }: { readonly stream: MuxStream; readonly clock: Pick<Clock, 'after'> },
): Promise<void> {
  let bundle: TaskLog[] = []
  let bundleBytes = 0
  let cancel: (() => void) | undefined
  let written: Promise<void> | undefined
  const flush = (): void => {
    cancel?.()
    cancel = undefined
    const lines = bundle
    bundle = []
    bundleBytes = 0
    written = stream.write(encodeLogLines(lines))
    // The error is not lost here. It is thrown when the next line is sent.
    written.catch(() => undefined)
  }
  for await (const entries of logs) {
    for (const entry of entries) {
      bundle.push(entry)
      bundleBytes += entry.data.length + lineBytes
    }
    if (bundleBytes >= logBundleBytes) flush()
    else cancel ??= clock.after(0, flush)
    if (written !== undefined) await written
    written = undefined
  }
  if (bundle.length > 0) flush()
  await written
  stream.end()
}
