// Collects the statistics of a service's published ports from all nodes, for service inspection.
// Each node is queried over a stream, directly or through a manager, and responds with one JSON
// document. A node that does not respond in time is reported as missing.

import { reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { NodePorts, PortReport } from '../../core/object/port-report.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { readBytes } from '../../net/base/streams.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import { field, text } from '../../net/wire/check.ts'
import { readPortReports } from '../../net/wire/port-report.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeStreams } from './node-streams.ts'

export const portReportKind = 'mesh.report'

const askMsMax = 5_000
const answerBytesMax = 4 * 1024 * 1024
const nameMax = 256

const readService = field('header', 'service', text(nameMax))

export interface PortReportsOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  readonly own: () => Promise<readonly PortReport[]>
  readonly clock: Pick<Clock, 'after'>
}

export interface PortReports {
  /** Returns the statistics of the service's ports, in the same order as `nodes`. */
  readonly gather: (serviceName: string, nodes: readonly NodeId[]) => Promise<readonly NodePorts[]>
  readonly streams: Readonly<Record<string, StreamHandler>>
}

export function createPortReports(options: PortReportsOptions): PortReports {
  const { ownId, streams, own, clock } = options
  const ownOf = async (serviceName: string): Promise<readonly PortReport[]> =>
    (await own()).filter((report) => report.serviceName === serviceName)

  const ask = (nodeId: NodeId, service: string): Promise<readonly PortReport[]> =>
    withDeadline({ clock, timeoutMs: askMsMax }, async (signal) => {
      const stream = await streams.open(nodeId, {
        kind: portReportKind,
        header: { service },
        signal,
      })
      signal.addEventListener('abort', () => stream.reset(), { once: true })
      stream.end()
      const error = (): Error => new Error(`more than ${answerBytesMax} bytes`)
      const bytes = await readBytes(stream, { sizeMax: answerBytesMax, error })
      return readPortReports(bytes.toString())
    })

  return {
    gather: (serviceName, nodes) =>
      Promise.all(
        nodes.map(async (nodeId): Promise<NodePorts> => {
          if (nodeId === ownId) return { nodeId, reports: await ownOf(serviceName) }
          try {
            return { nodeId, reports: await ask(nodeId, serviceName) }
          } catch (error) {
            return { nodeId, missed: reasonOf(error) }
          }
        }),
      ),
    streams: {
      [portReportKind]: {
        from: ['manager'],
        handle: async (_peer, stream) => {
          const service = readService(stream.header)
          await stream.write(Buffer.from(JSON.stringify(await ownOf(service))))
          stream.end()
        },
      },
    },
  }
}
