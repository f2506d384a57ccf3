// Forwards clients of published ports to tasks on other nodes over multiplexer streams. This path
// is used only while the two nodes have no tunnel (tunnel-pool.ts). The agents relay these streams.
//
// The node that accepted the client opens a stream and names the task. The task's node connects to
// the container and confirms with one byte, after which the stream carries the connection. UDP
// datagrams are sent over a stream with a length prefix.
//
//   stream, TCP   <- 0 (the task accepted the connection)     then data in both directions
//   stream, UDP   length u16 BE | datagram ...                in both directions
//
// Nothing is read from the client before the confirmation arrives, so another task can be tried
// after a failure.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import type { RemoteBackend } from '../../../net/balance/backend.ts'
import type { Ingress } from '../../../net/balance/ingress.ts'
import type { DatagramEvents, DatagramPipe, MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import {
  type ClientAddress,
  type MeshTarget,
  readClient,
} from '../../../net/balance/mesh/mesh-target.ts'
import { withDeadline } from '../../../net/base/abort.ts'
import { FrameReader, withLength } from '../../../net/base/length-prefix.ts'
import { count, refine, struct, text } from '../../../net/wire/check.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { Clock } from '../../base/clock.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import { meshKinds } from '../messages.ts'

const textMax = 64
export const pingMsMax = 3_000
const datagramBytesMax = 65_507
/**
 * The maximum total size of the datagrams that are queued for one stream or buffered inside it.
 * Further datagrams are dropped.
 */
const waitingBytesMax = 256 * 1024

/** Creates the dialer that connects this node's clients to tasks on other nodes over streams. */
export function createStreamDialer(options: {
  readonly streams: Pick<NodeStreams, 'open'>
  readonly clock: Pick<Clock, 'after'>
}): Required<Pick<MeshDialer, 'responds' | 'connect' | 'datagrams'>> {
  const { streams, clock } = options
  const openStream = async (
    kind: string,
    to: RemoteBackend,
    { client, signal }: { readonly client: ClientAddress; readonly signal: AbortSignal },
  ): Promise<MuxStream> => {
    const header = { taskId: to.taskId, port: to.port, client }
    return await streams.open(to.nodeId, { kind, header, signal })
  }
  const ping = (nodeId: NodeId): Promise<void> =>
    withDeadline({ clock, timeoutMs: pingMsMax, reason: noResponse() }, async (signal) => {
      const stream = await streams.open(nodeId, { kind: meshKinds.ping, header: {}, signal })
      await readFirst(stream, signal)
      stream.end()
    })
  const responds = (nodeId: NodeId): Promise<boolean> =>
    ping(nodeId).then(
      () => true,
      (error: unknown) => {
        if (!(error instanceof CodedError)) throw error
        // Any other error is a response. For example, older agents reject the ping as unknown.
        return !hasCode(error, 'unavailable', 'timeout')
      },
    )
  return {
    responds,
    connect: (to, { client, timeoutMs }) =>
      withDeadline({ clock, timeoutMs }, async (signal) => {
        const stream = await openStream(meshKinds.connect, to, { client, signal })
        const first = await readFirst(stream, signal)
        if (first?.[0] === 0) return asDuplex(stream, first.subarray(1))
        stream.reset()
        throw new CodedError('unavailable', 'the task did not respond')
      }),
    datagrams: (to, { client, onMessage, onFailed }) => {
      const stopped = new AbortController()
      const opening = openStream(meshKinds.datagrams, to, { client, signal: stopped.signal })
      return datagramPipe(opening, { stopped, onMessage, onFailed })
    },
  }
}

function noResponse(): CodedError {
  return new CodedError('unavailable', 'the node did not respond')
}

/** Reads the first bytes of a stream. The stream is reset if the signal aborts first. */
async function readFirst(stream: MuxStream, signal: AbortSignal): Promise<Uint8Array | undefined> {
  const giveUp = (): void => stream.reset(noResponse())
  signal.addEventListener('abort', giveUp, { once: true })
  const first = await stream.read()
  signal.removeEventListener('abort', giveUp)
  return first
}

/** Connects a stream that another node has opened to a task. Throws `unavailable` or `bad-request`. */
export async function serveMeshStream(
  ingress: Pick<Ingress, 'carry' | 'carryDatagrams'>,
  stream: MuxStream,
): Promise<void> {
  const to = readTarget(stream.header)
  if (stream.kind === meshKinds.connect) {
    return ingress.carry(to, asDuplex(stream, new Uint8Array(0)), () => {
      stream.write(new Uint8Array(1)).catch(() => undefined)
    })
  }
  // Connect to the task before setting up anything else. If the task does not exist, this call
  // throws, and there is nothing to clean up yet.
  const toTask = ingress.carryDatagrams(to, {
    onMessage: (data) => toClient.send(data),
    onFailed: () => toClient.close(),
  })
  const toClient = datagramPipe(Promise.resolve(stream), {
    stopped: new AbortController(),
    onMessage: (data) => toTask.send(data),
    onFailed: () => toTask.close(),
  })
}

const readTarget = struct<MeshTarget>('header', {
  client: refine(
    struct<ClientAddress>('client', { address: text(textMax), port: count() }),
    ({ address, port }) => {
      const client = readClient(address, port)
      if (client !== undefined) return client
      throw new CodedError('bad-request', `${address} port ${port} is not a valid client address`)
    },
  ),
  taskId: refine(text(textMax), asId<TaskId>),
  port: count(),
})

interface PipeOptions {
  readonly stopped: AbortController
  readonly onMessage: (data: Uint8Array) => void
  readonly onFailed: DatagramEvents['onFailed']
}

/**
 * Sends and receives datagrams over a stream. Datagrams are queued while the stream is being
 * opened.
 */
function datagramPipe(opening: Promise<MuxStream>, options: PipeOptions): DatagramPipe {
  const { stopped, onMessage, onFailed } = options
  let stream: MuxStream | undefined
  let waiting: Buffer[] = []
  let waitingBytes = 0
  const fail = (error?: unknown): void => {
    if (stopped.signal.aborted) return
    stopped.abort()
    stream?.reset()
    onFailed(hasCode(error, 'unavailable', 'timeout'))
  }
  const write = (data: Buffer): void => {
    waitingBytes += data.length
    stream?.write(data).then(() => {
      waitingBytes -= data.length
    }, fail)
  }
  opening
    .then(async (opened) => {
      if (stopped.signal.aborted) return opened.reset()
      stream = opened
      const early = waiting
      waiting = []
      waitingBytes = 0
      for (const data of early) write(data)
      for await (const data of readDatagrams(opened)) onMessage(data)
      fail()
    })
    .catch(fail)
  return {
    send: (data) => {
      if (stopped.signal.aborted || data.length > datagramBytesMax) return
      if (waitingBytes + data.length > waitingBytesMax) return
      const framed = withLength(data)
      if (stream !== undefined) return write(framed)
      waiting.push(framed)
      waitingBytes += framed.length
    },
    close: () => {
      if (stopped.signal.aborted) return
      stopped.abort()
      stream?.reset()
    },
  }
}

/** Yields the datagrams of a stream until it ends. */
async function* readDatagrams(stream: MuxStream): AsyncGenerator<Buffer, void, void> {
  const frames = new FrameReader()
  for (let bytes = await stream.read(); bytes !== undefined; bytes = await stream.read()) {
    frames.push(bytes)
    for (let data = frames.next(); data !== undefined; data = frames.next()) yield data
  }
}
