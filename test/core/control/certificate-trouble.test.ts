// Tests the message and the retry schedule for each kind of certificate failure. The CA's error
// texts are taken from Boulder (va/http.go, va/va.go, bdns/problem.go, ratelimits/limiter.go) and
// Pebble (va/va.go).

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { dayMs, hourMs, minuteMs, parseTime } from '../../../core/base/time.ts'
import { troubleAfter } from '../../../core/control/certificate-trouble.ts'
import type { Certificate, OrderFault, Trouble } from '../../../core/object/certificate.ts'
import { problemOf } from '../machine/support/model-authority.ts'
import { plainNetwork, SmallCluster } from '../machine/support/small-cluster.ts'

const cluster = new SmallCluster()
cluster.startWorker('n2', { network: { ...plainNetwork, addresses: ['203.0.113.8'] } })
cluster.startWorker('n3', { network: { ...plainNetwork, addresses: ['203.0.113.7'] } })
cluster.advance(1_000)
const wallMs = parseTime('2026-12-20T12:00:00Z') ?? 0
const url = 'http://new.example/.well-known/acme-challenge/abc'

/** Returns the problem record after each of `count` consecutive failures. */
function troubles(fault: OrderFault, { name = 'new.example', count = 1 } = {}): readonly Trouble[] {
  const all: Trouble[] = []
  while (all.length < count) {
    const certificate = { name, trouble: all.at(-1) } as Certificate
    all.push(
      troubleAfter(cluster.view, certificate, { fault, managerId: asId<NodeId>('n1'), wallMs }),
    )
  }
  return all
}

const day = dayMs / minuteMs
const tenfold = [1, 10, 100, day, day]
const doubling = [1, 2, 4, 8, 16, 32, 60, 60]
const noDns = 'new.example has no address in DNS: let it lead to a node (203.0.113.7, 203.0.113.8)'
const wrongRecord =
  'new.example leads to 198.51.100.9, no node of this cluster, which answered 404: correct it, or forward ports 80 and 443 from there'
const oldAaaa =
  'new.example has also 2001:db8::9, no node of this cluster, and authorities ask there first: correct or remove the AAAA record'
const closed = (address: string, why: string): string =>
  `letsencrypt.org cannot reach port 80 of ${address} (${why}): open it, or forward it to a node`
const timeout = `Fetching ${url}: Timeout during connect (likely firewall problem)`
const both = ['203.0.113.7', '2001:DB8:0::9']

const rows: readonly {
  readonly name: string
  readonly host?: string
  readonly fault: OrderFault
  readonly sentence: string
  readonly minutes: readonly number[]
  /** The addresses against which DNS is watched for changes. */
  readonly watched?: readonly string[]
}[] = [
  {
    name: 'no DNS',
    fault: problemOf('dns', 'DNS problem: NXDOMAIN looking up A for new.example', {
      addresses: [],
    }),
    sentence: noDns,
    minutes: [day, day],
    watched: [],
  },
  {
    name: 'no DNS, by Pebble',
    fault: problemOf('connection', `Get "${url}": could not resolve URL "${url}"`, {
      addresses: [],
    }),
    sentence: noDns,
    minutes: [day],
    watched: [],
  },
  {
    name: 'a record that only the managers see',
    fault: problemOf('dns', 'no valid A records found for new.example', {
      addresses: ['10.0.0.1'],
    }),
    sentence: noDns,
    minutes: tenfold,
    watched: ['10.0.0.1'],
  },
  {
    name: 'wrong record',
    fault: problemOf('unauthorized', `198.51.100.9: Invalid response from ${url}: 404`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord,
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'wrong record, by Pebble',
    fault: problemOf('unauthorized', `Non-200 status code from HTTP: ${url} returned 404`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord,
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'wrong record of a site that answers everything',
    fault: problemOf('unauthorized', `198.51.100.9: Invalid response from ${url}: "<html>"`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord.replace('answered 404', 'gave a wrong answer'),
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'old AAAA record',
    fault: problemOf('unauthorized', `2001:db8::9: Invalid response from ${url}: 404`, {
      addresses: both,
    }),
    sentence: oldAaaa,
    minutes: tenfold,
    watched: ['2001:db8::9', '203.0.113.7'],
  },
  {
    name: 'old AAAA record, by Pebble',
    fault: problemOf(
      'connection',
      `Get "${url}": dial tcp [2001:db8::9]:80: connect: no route to host`,
      { addresses: both },
    ),
    sentence: oldAaaa,
    minutes: tenfold,
    watched: ['2001:db8::9', '203.0.113.7'],
  },
  {
    name: 'port 80 closed',
    fault: problemOf('connection', `203.0.113.7: ${timeout}`, { addresses: ['203.0.113.7'] }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'port 80 closed, and the AAAA record is not what the authority has failed at',
    fault: problemOf('connection', `203.0.113.7: ${timeout}`, { addresses: both }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'port 80 closed on a router, or the record leads to nobody',
    fault: problemOf(
      'connection',
      `Get "${url}": dial tcp 198.51.100.9:80: connect: connection refused`,
      { addresses: ['198.51.100.9'] },
    ),
    sentence: closed('198.51.100.9', 'connection refused'),
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'port 80 closed, and only the authority sees the record',
    fault: problemOf('connection', `During secondary validation: 203.0.113.7: ${timeout}`, {
      addresses: [],
    }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'port 80 of an address closed',
    host: '198.51.100.9',
    fault: problemOf('connection', timeout, { addresses: [] }),
    sentence: closed('198.51.100.9', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'rate limit',
    host: 'shop.example',
    fault: problemOf(
      'rateLimited',
      'too many certificates (5) already issued for this exact set of identifiers in the last 168h0m0s, retry after 2026-12-22 04:10:00 UTC: see https://letsencrypt.org/docs/rate-limits/',
    ),
    sentence:
      'letsencrypt.org gives no more for shop.example until 2026-12-22 04:10 UTC (5 certificates in 7 days); nothing to do',
    minutes: [40 * 60 + 10],
  },
  {
    name: 'rate limit with Retry-After',
    fault: problemOf(
      'rateLimited',
      'too many failed authorizations (5) for "new.example" in the last 1h0m0s',
      { retryAfterMs: 12 * minuteMs },
    ),
    sentence:
      'letsencrypt.org gives no more for new.example until 2026-12-20 12:12 UTC (5 failed authorizations in an hour); nothing to do',
    minutes: [12, 12],
  },
  {
    name: 'rate limit without a time',
    fault: problemOf('rateLimited', 'slow down'),
    sentence:
      'letsencrypt.org gives no more for new.example until 2026-12-20 13:00 UTC; nothing to do',
    minutes: [60],
  },
  {
    name: 'rate limit for years',
    fault: problemOf('rateLimited', '', { retryAfterMs: 1e12 }),
    sentence:
      'letsencrypt.org gives no more for new.example until 2026-12-28 12:00 UTC; nothing to do',
    minutes: [8 * day],
  },
  {
    name: 'authority away',
    fault: { type: 'unreachable', reason: 'timeout' },
    sentence: 'no manager reaches acme-v02.api.letsencrypt.org (n1: timeout)',
    minutes: doubling,
  },
  {
    name: 'clock',
    fault: { type: 'clock', aheadMs: -75 * hourMs },
    sentence: 'the clock of n1 is 3 days behind that of letsencrypt.org: set it',
    minutes: doubling,
  },
  {
    name: 'order lost',
    fault: { type: 'order-lost' },
    sentence: 'letsencrypt.org has dropped the order for new.example',
    minutes: [0, ...tenfold],
  },
  {
    name: 'external account',
    fault: problemOf('externalAccountRequired', 'ACME server policy requires it'),
    sentence:
      'letsencrypt.org wants an account that was made with it: give its key by agent swarm update --acme URL --acme-eab KID:KEY',
    minutes: tenfold,
  },
  {
    name: 'an account that is barred is no wrong record',
    host: '198.51.100.9',
    fault: problemOf('unauthorized', 'Account is not valid'),
    sentence: 'letsencrypt.org refuses 198.51.100.9: Account is not valid',
    minutes: tenfold,
  },
  {
    name: 'anything else, in one line that a terminal only shows',
    fault: problemOf('caa', 'CAA record\nprevents\u001b[2J issuance', {
      addresses: ['203.0.113.7'],
    }),
    sentence: 'letsencrypt.org refuses new.example: CAA record prevents [2J issuance',
    minutes: tenfold,
  },
]

for (const { name, host = 'new.example', fault, sentence, minutes, watched } of rows) {
  t.test(name, async (t) => {
    const all = troubles(fault, { name: host, count: minutes.length })
    t.equal(all[0]?.sentence, sentence)
    t.same(all[0]?.addresses, watched)
    t.same(
      all.map(({ nextTryAtMs }) => (nextTryAtMs - wallMs) / minuteMs),
      minutes,
    )
  })
}

t.test("the authority's own words are kept, within a bound", async (t) => {
  const [trouble] = troubles(problemOf('malformed', 'x'.repeat(100_000)))
  t.equal(trouble?.detail.length, 1_000)
  t.ok((trouble?.sentence.length ?? Infinity) < 300)
})
