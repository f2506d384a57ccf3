// Lets a manager run a command on a node's host, or connect to an address that the node can reach. Both
// amount to root on the node, so only managers may open this stream, and no socket of a worker offers it.
//
//   agent node exec, agent port-forward ==Upgrade==> manager ==stream==> node --> a process, or TCP
//
// The node sends one byte once it is ready, and resets the stream with its error otherwise.

import { type Duplex, duplexPair } from 'node:stream'
import type { HostPort } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode, shortReasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { formatAddress } from '../../net/cluster/tcp.ts'
import { count, optional, struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { joinSockets } from '../base/join-sockets.ts'
import { dialServer } from '../base/sockets.ts'
import { runHostCommand } from './host-command.ts'
import type { NodeStreams } from './node-streams.ts'
import { hostAccessKind } from './remote-api.ts'
import { asDuplex } from './stream-duplex.ts'

export interface HostAccessOptions {
  readonly ownId: NodeId
  readonly socketPath: string
  readonly clock: Clock
  readonly log: Log
}

/** Without an address, the client runs a command. */
export interface HostRequest {
  readonly address?: HostPort
}

const readRequest = struct<HostRequest>('header', {
  address: optional(struct('address', { host: text(255), port: count(1, 65_535) })),
})

/** Opens the connection on a manager. Throws `unavailable`, `timeout` or `conflict`. */
export async function openHost(
  options: HostAccessOptions & { readonly streams: Pick<NodeStreams, 'open'> },
  nodeId: NodeId,
  { signal, ...header }: HostRequest & { readonly signal: AbortSignal },
): Promise<Duplex> {
  if (nodeId === options.ownId) return openHere(options, header, signal)
  const stream = await options.streams.open(nodeId, { kind: hostAccessKind, header, signal })
  const first = await stream.read().catch((error: unknown) => {
    if (!hasCode(error, 'unimplemented')) throw error
    throw new CodedError('conflict', 'its agent is too old: upgrade it with "agent upgrade"')
  })
  return asDuplex(stream, first?.subarray(1) ?? new Uint8Array(0))
}

/** Serves a manager's stream. */
export async function serveHost(
  options: HostAccessOptions,
  managerId: NodeId,
  stream: MuxStream,
): Promise<void> {
  const request = readRequest(stream.header)
  const address = request.address && formatAddress(request.address)
  options.log('info', 'host.accessed', { manager: managerId, ...defined({ address }) })
  const socket = await openHere(options, request, stream.signal)
  const client = asDuplex(stream, new Uint8Array(0))
  client.write(new Uint8Array(1))
  joinSockets({ socket: client }, { socket })
}

async function openHere(
  options: HostAccessOptions,
  { address }: HostRequest,
  signal: AbortSignal,
): Promise<Duplex> {
  if (address !== undefined) return dialDevice(address, options.clock, signal)
  const [near, far] = duplexPair()
  near.on('close', () => far.destroy()).on('error', () => undefined)
  void runHostCommand(
    far.on('error', () => undefined),
    options,
  )
  return near
}

/** A device may be slower than a node, as a printer that wakes up is. */
const deviceMsMax = 10_000

async function dialDevice(address: HostPort, clock: Clock, signal: AbortSignal): Promise<Duplex> {
  const where = formatAddress(address)
  return withDeadline({ clock, timeoutMs: deviceMsMax }, (deadline) =>
    dialServer(address, { allowHalfOpen: true, signal: AbortSignal.any([signal, deadline]) }).catch(
      (error: unknown) => {
        const why = deadline.aborted
          ? `no response within ${deviceMsMax / 1_000} s`
          : shortReasonOf(error)
        throw new CodedError('unavailable', `cannot connect to ${where}: ${why}`)
      },
    ),
  )
}
