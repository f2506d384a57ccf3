// Tests the warning about a DNS port that an older Docker answers from the wrong address.

import t from 'tap'
import { hostDnsWarnings } from '../../../core/command/network.ts'
import { serviceSpec } from '../machine/support/network-story.ts'

t.test('only an open port 53/udp in host mode on an older Docker causes a warning', async (t) => {
  for (const [port, version, count] of [
    ['0.0.0.0:53:53/udp/host', '20.10.24', 1],
    ['0.0.0.0:53:53/udp/host', '28.0.1', 0],
    ['192.168.1.2:53:53/udp/host', '20.10.24', 0],
    ['0.0.0.0:53:53/tcp/host', '20.10.24', 0],
    ['0.0.0.0:53:53/udp', '20.10.24', 0],
  ] as const) {
    const view = { all: () => [{ description: { runtime: 'docker', engine: { version } } }] }
    const spec = serviceSpec('dns', [], { labels: { 'skep.ports': port } })
    t.equal(hostDnsWarnings(view as never, spec).length, count, `${port} on ${version}`)
  }
})
