// Tests which resolver options a container takes from its configuration and from the host.

import t from 'tap'
import { resolverOptions } from '../../../agent/containers/resolver-options.ts'

const hostText =
  'nameserver 127.0.0.53\noptions edns0 trust-ad\n# options rotate\noptions timeout:1\n'

t.test("a container has the host's resolver options unless it has its own", async (t) => {
  for (const [servers, given, want] of [
    ['host', [], 'edns0 trust-ad timeout:1'],
    ['other', [], 'edns0 timeout:1'],
    ['agent', [], 'edns0 timeout:1 ndots:0'],
    ['host', ['rotate'], 'rotate'],
    ['agent', ['ndots:2'], 'ndots:2'],
  ] as const) {
    t.equal(resolverOptions({ given, hostText, servers }).join(' '), want)
  }
})
