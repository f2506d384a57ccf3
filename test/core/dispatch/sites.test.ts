// Tests the encoding of sites: they survive a round trip, the largest table fits in one message,
// and redacted sites contain no secrets.

import t from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import {
  applySites,
  noSites,
  packSites,
  redactSites,
  type Site,
  type SiteChange,
} from '../../../core/dispatch/sites.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { muxLimits } from '../../../net/wire/mux.ts'
import { readAssign } from '../../../net/wire/session-messages.ts'

const route = {
  ...({ path: '/', http: 'redirect', isStripped: false, protocol: 'http' } as const),
  serviceId: asId<ServiceId>('a'.repeat(25)),
  serviceName: 'tenant_web',
} as const

function block(kind: string, text: string, size: number): string {
  return `-----BEGIN ${kind}-----\n${text.padEnd(size, '.')}\n-----END ${kind}-----\n`
}

/** Returns a site whose certificates and key have the sizes of 4096-bit RSA. */
function siteOf(name: string, owner = name): Site {
  const issuers = block('CERTIFICATE', 'issuer', 2_400) + block('CERTIFICATE', 'root', 2_400)
  const keys = {
    chain: block('CERTIFICATE', owner, 2_400) + issuers,
    key: block('PRIVATE KEY', owner, 3_200),
  }
  const routes = ['/a/long/path', '/other', '/api', '/'].map((path) => ({ ...route, path }))
  return {
    name,
    routes,
    isOrdered: false,
    certificate: { isStandIn: false, isOffline: true, keys },
  }
}

function pack(sites: readonly Site[]): SiteChange {
  return packSites({ sites, removedSites: [], accountThumbprint: 'print' })
}

function assign(sites: unknown): unknown {
  const lists = { tasks: [], removed: [], files: [], removedFiles: [] }
  return { session: 's', seq: 1, assignments: { isComplete: true, ...lists, sites } }
}

const names = Array.from({ length: limits.hostNamesMax }, (_, at) => `tenant-${at}.shop.example`)

t.test('the maximum number of names, each with a large key, fits in one message', async (t) => {
  const sites = names.map((name) => siteOf(name))
  const bytes = encode(assign(pack(sites)))
  t.ok(bytes.length < muxLimits.messageBytesMax * 0.8, `${bytes.length} bytes`)
  const arrived = readAssign(decode(bytes)).assignments.sites
  const state = arrived && applySites(noSites, arrived)
  t.equal(JSON.stringify([...(state?.sites.values() ?? [])]), JSON.stringify(sites))
  t.equal(state?.accountThumbprint, 'print')
})

t.test('a wildcard certificate is sent only once', async (t) => {
  t.equal(pack(names.map((name) => siteOf(name, '*.shop.example'))).blocks.length, 4)
})

t.test(
  'malformed sites are rejected, and assignments from an older leader have none',
  async (t) => {
    t.throws(() => readAssign(assign({ sites: [], removedSites: [] })), /blocks/)
    t.throws(() => readAssign(assign('all')), { code: 'bad-request' })
    t.equal(readAssign(decode(encode(assign(undefined)))).assignments.sites, undefined)
  },
)

t.test('a redacted site has no key, and its password protection rejects everyone', async (t) => {
  const basicAuth = { realm: 'shop', users: ['ann:hash'], isRemoved: false }
  const cleared = redactSites(pack([{ ...siteOf('shop.lan'), routes: [{ ...route, basicAuth }] }]))
  t.notMatch(JSON.stringify(cleared), /BEGIN|hash/)
  t.strictSame(cleared.sites[0]?.routes[0]?.basicAuth, { ...basicAuth, users: [] })
  t.strictSame(cleared.sites[0]?.certificate, { isStandIn: false, isOffline: true })
})
