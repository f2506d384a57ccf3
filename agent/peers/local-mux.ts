// A multiplexer between the agent and one of its own processes. The connection is not encrypted.

import type { Readable, Writable } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import { FrameReader, withLength } from '../../net/base/length-prefix.ts'
import {
  bulkRecordBytes,
  Mux,
  type MuxHandlers,
  muxLimits,
  type RecordLink,
} from '../../net/wire/mux.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'

export interface LocalMuxOptions extends Partial<Pick<MuxHandlers, 'onRequest' | 'onFault'>> {
  readonly input: Readable
  readonly output: Writable
  readonly isAgent: boolean
  readonly clock: Pick<Clock, 'after' | 'soon'>
  /** If the promise rejects, the stream is reset. An error without a code also goes to `onFault`. */
  readonly onStream: (stream: MuxStream) => Promise<void>
}

const hello = {
  ...muxLimits,
  versionMin: 1,
  versionMax: 1,
  agentVersion: '',
  features: [],
  // The connections between the nodes have their own, lower limits.
  streamsMax: 65_536,
  streamWindowBytes: 128 * 1024,
}

const ignore = (): undefined => undefined
const rethrow = (error: unknown): never => {
  throw error
}

export function openLocalMux(options: LocalMuxOptions): Mux {
  const { input, output, isAgent, clock, onStream, onRequest = ignore, onFault = rethrow } = options
  const destroy = (): void => {
    input.destroy()
    output.destroy()
  }
  const link: RecordLink = {
    send: (record, onSent) => void output.write(withLength(record), () => onSent()),
    listen: ({ onRecord, onClose }) => {
      const frames = new FrameReader()
      input.on('close', () => onClose(undefined))
      input.on('data', (chunk: Buffer) => {
        frames.push(chunk)
        for (let record = frames.next(); record !== undefined; record = frames.next())
          onRecord(record)
      })
    },
    useAes: ignore,
    close: destroy,
    destroy,
  }
  const mux = new Mux({
    link,
    isDialer: isAgent,
    hello,
    recordBytes: bulkRecordBytes,
    timers: clock,
    handlers: {
      onOpen: ignore,
      onMessage: ignore,
      onRequest,
      onLeave: ignore,
      onClose: ignore,
      onFault,
      onStream: (stream) =>
        void onStream(stream).catch((error: unknown) => {
          if (error instanceof CodedError) return stream.reset(error)
          stream.reset(new CodedError('internal', 'the stream has failed because of a bug in Skep'))
          onFault(error)
        }),
    },
  })
  mux.start()
  return mux
}
