// Tests the message and the retry schedule for each kind of certificate failure. The CA's error
// texts are taken from Boulder (va/http.go, va/va.go, bdns/problem.go, ratelimits/limiter.go) and
// Pebble (va/va.go).

import t from 'tap'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { dayMs, hourMs, minuteMs, parseTime } from '../../../../core/base/time.ts'
import { troubleAfter } from '../../../../core/control/domains/certificate-trouble.ts'
import type {
  Certificate,
  OrderFault,
  Trouble,
} from '../../../../core/object/domains/certificate.ts'
import { problemOf } from '../../machine/support/model-authority.ts'
import { plainNetwork, SmallCluster } from '../../machine/support/small-cluster.ts'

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
const noDns =
  'new.example has no address in DNS: add a record that points to a node (203.0.113.7, 203.0.113.8)'
const wrongRecord =
  'new.example resolves to 198.51.100.9, which is not a node of this cluster and responded with status 404: correct the address, or forward ports 80 and 443 from there'
const oldAaaa =
  'new.example also resolves to 2001:db8::9, which is not a node of this cluster, and certificate authorities try IPv6 first: correct or remove the AAAA record'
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
    name: 'a missing DNS record is retried daily',
    fault: problemOf('dns', 'DNS problem: NXDOMAIN looking up A for new.example', {
      addresses: [],
    }),
    sentence: noDns,
    minutes: [day, day],
    watched: [],
  },
  {
    name: "a missing DNS record is recognized in Pebble's wording",
    fault: problemOf('connection', `Get "${url}": could not resolve URL "${url}"`, {
      addresses: [],
    }),
    sentence: noDns,
    minutes: [day],
    watched: [],
  },
  {
    name: 'a record that only the managers can see counts as missing',
    fault: problemOf('dns', 'no valid A records found for new.example', {
      addresses: ['10.0.0.1'],
    }),
    sentence: noDns,
    minutes: tenfold,
    watched: ['10.0.0.1'],
  },
  {
    name: 'a record that points to another host is diagnosed',
    fault: problemOf('unauthorized', `198.51.100.9: Invalid response from ${url}: 404`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord,
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: "a wrong record is recognized in Pebble's wording",
    fault: problemOf('unauthorized', `Non-200 status code from HTTP: ${url} returned 404`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord,
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'a wrong record is diagnosed when the other host responds to every path',
    fault: problemOf('unauthorized', `198.51.100.9: Invalid response from ${url}: "<html>"`, {
      addresses: ['198.51.100.9'],
    }),
    sentence: wrongRecord.replace('responded with status 404', 'sent an incorrect response'),
    minutes: tenfold,
    watched: ['198.51.100.9'],
  },
  {
    name: 'a stale AAAA record is diagnosed',
    fault: problemOf('unauthorized', `2001:db8::9: Invalid response from ${url}: 404`, {
      addresses: both,
    }),
    sentence: oldAaaa,
    minutes: tenfold,
    watched: ['2001:db8::9', '203.0.113.7'],
  },
  {
    name: "a stale AAAA record is recognized in Pebble's wording",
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
    name: 'a closed port 80 is diagnosed',
    fault: problemOf('connection', `203.0.113.7: ${timeout}`, { addresses: ['203.0.113.7'] }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'a closed port 80 is not blamed on an AAAA record that the CA did not use',
    fault: problemOf('connection', `203.0.113.7: ${timeout}`, { addresses: both }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'DNS is watched when port 80 is closed on an address outside the cluster',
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
    name: 'a closed port 80 is diagnosed when only the CA can see the record',
    fault: problemOf('connection', `203.0.113.7: ${timeout}`, { addresses: [] }),
    sentence: closed('203.0.113.7', 'timeout'),
    minutes: tenfold,
  },
  ...[
    problemOf('connection', `During secondary validation: 203.0.113.7: ${timeout}`),
    problemOf(
      'unauthorized',
      `During secondary validation: 203.0.113.7: Invalid response from ${url}: 403`,
    ),
  ].map((fault, at) => ({
    name: `a country filter is diagnosed when it ${at === 0 ? 'drops' : 'rejects'} a secondary validation`,
    fault,
    sentence:
      'letsencrypt.org can reach port 80 of 203.0.113.7 from some countries, but not from all: remove the country filter (geoblocking) for port 80 from your firewall, router or CDN',
    minutes: tenfold,
  })),
  {
    name: 'a paused host name is reported with the link that resumes it',
    fault: problemOf(
      'rateLimited',
      'Your account is temporarily prevented from requesting certificates for new.example and possibly others. Please visit: https://portal.letsencrypt.org/sfe/v1/unpause?jwt=a.b-c',
    ),
    sentence:
      'letsencrypt.org has paused orders for new.example after too many failed validations: fix the cause, open https://portal.letsencrypt.org/sfe/v1/unpause?jwt=a.b-c to resume orders, and then run "agent host retry new.example"',
    minutes: tenfold,
  },
  ...[
    problemOf('malformed', 'Accounts must have at least one contact.'),
    problemOf('invalidContact', ''),
    problemOf('unauthorized', 'An e-mail address is required'),
  ].map((fault, at) => ({
    name: `a demand for a contact address names the flag (wording ${at + 1})`,
    fault,
    sentence:
      'letsencrypt.org requires a contact address: run "agent swarm update --acme-email ADDRESS"',
    minutes: tenfold,
  })),
  {
    name: 'other uses of the words "contact" and "email" are not a demand for an address',
    host: 'email.example',
    fault: problemOf('rejectedIdentifier', 'email.example is blocked, please contact support'),
    sentence:
      'letsencrypt.org rejected email.example: email.example is blocked, please contact support',
    minutes: tenfold,
  },
  {
    name: 'the authority is not blamed for a name about which it was never asked',
    fault: problemOf('reservedName', 'a.example.com is reserved for documentation'),
    sentence: 'a.example.com is reserved for documentation',
    minutes: tenfold,
  },
  {
    name: 'a closed port 80 is diagnosed for an IP address',
    host: '198.51.100.9',
    fault: problemOf('connection', timeout, { addresses: [] }),
    sentence: closed('198.51.100.9', 'timeout'),
    minutes: tenfold,
  },
  {
    name: 'a rate limit is retried at the time in its message',
    host: 'shop.example',
    fault: problemOf(
      'rateLimited',
      'too many certificates (5) already issued for this exact set of identifiers in the last 168h0m0s, retry after 2026-12-22 04:10:00 UTC: see https://letsencrypt.org/docs/rate-limits/',
    ),
    sentence:
      'letsencrypt.org has rate-limited shop.example until 2026-12-22 04:10 UTC (5 certificates in 7 days); the order is retried automatically',
    minutes: [40 * 60 + 10],
  },
  {
    name: 'a rate limit is retried after Retry-After',
    fault: problemOf(
      'rateLimited',
      'too many failed authorizations (5) for "new.example" in the last 1h0m0s',
      { retryAfterMs: 12 * minuteMs },
    ),
    sentence:
      'letsencrypt.org has rate-limited new.example until 2026-12-20 12:12 UTC (5 failed authorizations in an hour); the order is retried automatically',
    minutes: [12, 12],
  },
  {
    name: 'a rate limit without a time is retried after an hour',
    fault: problemOf('rateLimited', 'slow down'),
    sentence:
      'letsencrypt.org has rate-limited new.example until 2026-12-20 13:00 UTC; the order is retried automatically',
    minutes: [60],
  },
  {
    name: 'a rate limit of several years is retried after eight days',
    fault: problemOf('rateLimited', '', { retryAfterMs: 1e12 }),
    sentence:
      'letsencrypt.org has rate-limited new.example until 2026-12-28 12:00 UTC; the order is retried automatically',
    minutes: [8 * day],
  },
  {
    name: 'an unreachable ACME server is retried with exponential backoff',
    fault: { type: 'unreachable', reason: 'timeout' },
    sentence: 'no manager can reach acme-v02.api.letsencrypt.org (n1: timeout)',
    minutes: doubling,
  },
  {
    name: 'a wrong clock is diagnosed',
    fault: { type: 'clock', aheadMs: -75 * hourMs },
    sentence: 'the clock of n1 is 3 days behind that of letsencrypt.org: correct the system time',
    minutes: doubling,
  },
  {
    name: 'a lost order is retried immediately the first time',
    fault: { type: 'order-lost' },
    sentence: 'letsencrypt.org discarded the certificate order for new.example',
    minutes: [0, ...tenfold],
  },
  {
    name: 'a required external account is explained',
    fault: problemOf('externalAccountRequired', 'ACME server policy requires it'),
    sentence:
      'letsencrypt.org requires an external account: supply its key with "agent swarm update --acme URL --acme-eab KID:KEY"',
    minutes: tenfold,
  },
  {
    name: 'a blocked account is not mistaken for a wrong record',
    host: '198.51.100.9',
    fault: problemOf('unauthorized', 'Account is not valid'),
    sentence: 'letsencrypt.org rejected 198.51.100.9: Account is not valid',
    minutes: tenfold,
  },
  {
    name: 'any other error is quoted as one sanitized line',
    fault: problemOf('caa', 'CAA record\nprevents\u001b[2J issuance', {
      addresses: ['203.0.113.7'],
    }),
    sentence: 'letsencrypt.org rejected new.example: CAA record prevents [2J issuance',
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

t.test("the CA's error message is stored, up to a length limit", async (t) => {
  const [trouble] = troubles(problemOf('malformed', 'x'.repeat(100_000)))
  t.equal(trouble?.detail.length, 1_000)
  t.ok((trouble?.sentence.length ?? Infinity) < 300)
})
