// Implements both ends of the stream on which a manager requests usage data from another node. Each
// request has its own stream. The stream for live usage stays open and carries a frame every few
// seconds.

import { unreachable } from '../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { sanitizeText } from '../../core/base/text.ts'
import { decode, decodeLimits, encode } from '../../net/wire/codec.ts'
import { createFrameParser, encodeFrame } from '../../net/wire/length-frames.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import {
  createUsageWriter,
  readUsageRequest,
  type UsageRequest,
  usageFrameBytesMax,
  writeExcerpt,
  writeTrends,
} from '../../net/wire/usage-messages.ts'
import type { NodeStreams } from '../peers/node-streams.ts'
import type { Recorder } from './recorder.ts'
import { usageKind } from './stream-kind.ts'

const reasonCharactersMax = 300
export const tooOldReason = 'its agent is too old to report resource usage: upgrade it'

/**
 * Responds to a manager's request. Throws `bad-request` if the request is invalid, and rethrows
 * stream errors.
 */
export async function serveUsage(recorder: Recorder, stream: MuxStream): Promise<void> {
  const question = readUsageRequest(stream.header)
  const send = (message: unknown): Promise<void> => stream.write(encodeFrame(encode(message)))
  switch (question.type) {
    case 'usage': {
      const write = createUsageWriter()
      for await (const report of recorder.usage(question.isMetered, stream.signal)) {
        await send(write(report))
      }
      break
    }
    case 'totals':
      await send(await recorder.totals())
      break
    case 'history':
      await send(writeExcerpt(recorder.excerpt(question.service)))
      break
    case 'trends':
      await send(writeTrends(recorder.trends()))
      break
    default:
      unreachable(question)
  }
  stream.end()
}

/**
 * Yields the unvalidated messages of a node's response. The generator never returns normally. It
 * always ends by throwing either the node's error or `unavailable`. This is also true when the
 * signal aborts.
 */
export async function* requestUsage(
  streams: Pick<NodeStreams, 'open'>,
  asked: {
    readonly nodeId: NodeId
    readonly question: UsageRequest
    readonly signal: AbortSignal
  },
): AsyncGenerator<unknown, void, void> {
  const { nodeId, question, signal } = asked
  const stream = await streams.open(nodeId, { kind: usageKind, header: question, signal })
  const reset = (): void => stream.reset()
  signal.addEventListener('abort', reset)
  try {
    if (signal.aborted) reset()
    stream.end()
    const parser = createFrameParser(usageFrameBytesMax)
    for await (const bytes of stream) {
      for (const frame of parser.push(bytes)) yield decode(frame, decodeLimits)
    }
    throw new CodedError('unavailable', 'its response ended early')
  } finally {
    signal.removeEventListener('abort', reset)
  }
}

/**
 * Explains to the user why a node's usage is missing. The text is sanitized, because part of it may
 * come from that node.
 */
export function missedReason(error: unknown): string {
  if (hasCode(error, 'unimplemented')) return tooOldReason
  const prefix = hasCode(error, 'bad-request', 'too-large') ? 'its response is invalid: ' : ''
  return sanitizeText(prefix + reasonOf(error), reasonCharactersMax)
}
