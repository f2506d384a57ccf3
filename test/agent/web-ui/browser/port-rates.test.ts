// Tests the computation of a port's connection rates from two readings of its counters.

import t from 'tap'
import { type PortReading, portRatesOf } from '../../../../agent/web-ui/browser/port-rates.ts'

function reading(atMs: number, byNode: Readonly<Record<string, number>>): PortReading {
  const counts = { Connections: 0, Open: 0, BytesIn: 0, BytesOut: 0, Failures: 0 }
  const Nodes = Object.entries(byNode).map(([NodeID, Connections]) => ({
    ...counts,
    NodeID,
    Hostname: '',
    Connections,
  }))
  return {
    atMs,
    usage: {
      Ports: [{ ...counts, PublishedPort: 80, TargetPort: 80, Protocol: 'tcp', Nodes, Tasks: [] }],
    },
  }
}

t.test(
  'a node that was missing from the first reading or has restarted causes no spike',
  async (t) => {
    const [rates] = portRatesOf(
      reading(0, { a: 10, anew: 900 }),
      reading(2000, { a: 16, anew: 3, missed: 5000 }),
    )
    t.same(Object.fromEntries(rates?.nodes ?? []), { a: 3, anew: 0, missed: 0 })
    t.equal(rates?.perSecond, 3)
  },
)
