// Creates connections with real multiplexers over in-memory links, whose records are delivered only
// when a test asks.

import { Socket } from 'node:net'
import type { CodedError } from '../../../core/base/error.ts'
import type { Connection } from '../../../net/cluster/connection.ts'
import { decodeCertificate } from '../../../net/secure/certificate.ts'
import type { ConnectionClass } from '../../../net/secure/handshake.ts'
import { Mux, muxLimits } from '../../../net/wire/mux.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'
import { type ManualClock, memoryLinks } from '../../support/memory-net.ts'

const cluster = makeClusterKeys()

export interface MemoryConnection {
  readonly connection: Connection
  /** Delivers records in both directions until none are left. */
  readonly deliver: () => Promise<void>
  /** Receives the error, or undefined, when the connection closes. */
  readonly closed: (CodedError | undefined)[]
}

/** Returns a connection on which both sides have sent their hello. */
export async function connectPeer(
  clock: ManualClock,
  options: {
    readonly number: number
    readonly start?: number
    readonly isDialer: boolean
    readonly connectionClass?: ConnectionClass
    readonly onClose?: (connection: Connection, error: CodedError | undefined) => void
  },
): Promise<MemoryConnection> {
  const { number, start = 1, isDialer, connectionClass = 'control' } = options
  const closed: (CodedError | undefined)[] = []
  const links = memoryLinks()
  const [mux, far] = links.map(
    (link, index) =>
      new Mux({
        link,
        isDialer: isDialer === (index === 0),
        timers: clock,
        hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
        handlers: {
          onOpen: () => {},
          onMessage: () => {},
          onRequest: async (_kind, body) => body,
          onStream: () => {},
          onLeave: () => {},
          onClose: (error) => {
            if (index > 0) return
            closed.push(error)
            options.onClose?.(connection, error)
          },
          onFault: (error) => {
            throw error
          },
        },
      }),
  ) as [Mux, Mux]
  const { certificate: signed, incarnation } = cluster.identity(number, { start })
  const certificate = decodeCertificate(signed, [cluster.key.publicKey])
  const connection: Connection = {
    mux,
    connectionClass,
    isDialer,
    openedAtMs: clock.steadyMs(),
    socket: new Socket(),
    proof: {
      type: 'member',
      role: 'manager',
      certificate,
      incarnation,
      lane: connectionClass,
      clusterKey: cluster.key.publicKey,
      successions: [],
    },
    peer: () => undefined,
    setRole: () => {},
  }
  const deliver = async (): Promise<void> => {
    for (let idle = 0; idle < 3; ) {
      const hasMoved = links.map((link) => link.deliver()).includes(true)
      await new Promise((resolve) => setImmediate(resolve))
      idle = hasMoved ? 0 : idle + 1
    }
  }
  mux.start()
  far.start()
  await deliver()
  return { connection, deliver, closed }
}
