// Figure streams: how a manager asks another node for its figures, and how that answers. One stream for each question;
// that for usage stays open, and has a frame every few seconds.

import { unreachable } from '../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { shownText } from '../../core/base/text.ts'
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

/** Answers a manager. Throws bad-request for its question, and what has broken the stream. */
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
 * The messages of a node's answer, not yet checked. It never just ends: it throws unavailable, also when the signal
 * aborts, or whatever the node has refused with.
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
    throw new CodedError('unavailable', 'its answer has ended early')
  } finally {
    signal.removeEventListener('abort', reset)
  }
}

/** Why a node's figures are missing, for people: a part of it may be the node's own words. */
export function missedReason(error: unknown): string {
  if (hasCode(error, 'unimplemented')) return 'its agent is too old to tell figures: upgrade it'
  const prefix = hasCode(error, 'bad-request', 'too-large') ? 'its answer cannot be read: ' : ''
  return shownText(prefix + reasonOf(error), reasonCharactersMax)
}
