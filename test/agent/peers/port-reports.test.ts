// Tests collecting the statistics of a service's published ports from all nodes.

import t from 'tap'
import { createPortReports, portReportKind } from '../../../agent/peers/port-reports.ts'
import type { PortReport } from '../../../core/object/port-report.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connectNodes, makeMemoryNode } from './memory-cluster.ts'

function reportOf(serviceName: string, port: number): PortReport {
  const bytes = { bytesIn: 1, bytesOut: 2, servedBytesIn: 3, servedBytesOut: 4 }
  const totals = { connections: 5, carried: 6, retries: 7, failures: 8, ...bytes }
  return { serviceName, port, protocol: 'tcp', state: 'listening', totals, backends: [] }
}

t.test(
  'each node reports its own ports, and a node that does not respond is reported as missed',
  async (t) => {
    const clock = manualClock()
    const nodes = (['manager', 'worker', 'worker'] as const).map((role, at) => {
      const node = makeMemoryNode(at + 1, role)
      const reports = createPortReports({
        ownId: node.id,
        clock,
        own: async () => [reportOf('web', 8000 + at), reportOf('other', 9000)],
        streams: {
          open: (id, { kind, header, signal }) =>
            node.peers.openStream(id, kind, header, { signal }),
        },
      })
      Object.assign(node.streams, reports.streams)
      return { ...node, reports }
    })
    const [manager, worker, silent] = nodes
    if (manager === undefined || worker === undefined || silent === undefined) return
    silent.streams[portReportKind] = { from: ['manager'], handle: async () => undefined }
    for (const node of [worker, silent]) await connectNodes(t, node, manager)
    t.same(await manager.reports.gather('web', [manager.id, worker.id]), [
      { nodeId: manager.id, reports: [reportOf('web', 8000)] },
      { nodeId: worker.id, reports: [reportOf('web', 8001)] },
    ])
    const passing = setInterval(() => clock.advance(1_000), 1)
    t.teardown(() => clearInterval(passing))
    t.match(await manager.reports.gather('web', [silent.id]), [
      { nodeId: silent.id, missed: String },
    ])
  },
)
