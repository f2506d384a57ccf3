// Tests routing by host name and path, including path tricks that have bypassed routes and
// passwords in other proxies.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { emptyHostTable, type SiteRoute } from '../../../core/dispatch/host-table.ts'
import { tableChange } from '../../../net/balance/web/web-table.ts'
import { findRoute, nameOf, Sites } from '../../../net/web/sites.ts'
import { site, upstream } from '../../support/web/web.ts'

const upstreams = [upstream('shop', [])]
const basicAuth = { realm: '', users: ['ann:x'], isRemoved: false }
const prefixed = (text: string, isCaseless = false): Partial<SiteRoute> => ({
  path: text.replace(/\/$/, ''),
  prefix: { text, isCaseless },
})

/**
 * Returns a function that maps a request target to the matching route's path and the target for the
 * task.
 */
function router(...routes: readonly Partial<SiteRoute>[]): (target: string) => string | undefined {
  const sites = new Sites({ sites: [site('a.test', ...routes)], upstreams })
  return (target) => {
    const found = findRoute(present(sites.find('a.test'), 'the site'), target)
    return typeof found === 'object' ? `${found.route.path} ${found.target}` : found
  }
}

t.test('host names are normalized', async (t) => {
  const table = {
    'Shop.Test': 'shop.test',
    'shop.test.:443': 'shop.test',
    'shop.test:': 'shop.test',
    '10.0.0.1:80': '10.0.0.1',
    '[2001:DB8:0::1]:80': '2001:db8::1',
    '[zz]': '',
    '[1:2]': '',
    '*.shop.test': '',
    'a@shop.test': '',
    'shop.test/': '',
    'shop.test\0': '',
    'a:b': '',
    '': '',
  }
  for (const [given, want] of Object.entries(table))
    t.equal(nameOf(given), want, JSON.stringify(given))
})

t.test('a wildcard matches one label, and an exact name takes precedence', async (t) => {
  const sites = new Sites({ sites: [site('*.a.test'), site('www.a.test')], upstreams })
  const names = ['www.a.test', 'x.a.test', 'a.test', '.a.test', 'y.x.a.test', 'xa.test', '']
  t.strictSame(
    names.flatMap((name) => sites.find(name)?.name ?? []),
    ['www.a.test', '*.a.test'],
  )
})

t.test('the web proxy receives only the changes, and keeps all other sites', async (t) => {
  const [shop, blog] = [upstream('shop', []), upstream('blog', [])]
  const [a, b] = [site('a.test', { upstream: 'shop' }), site('b.test', { upstream: 'blog' })]
  const first = { sites: [a, b, site('c.test')], upstreams: [shop, blog] }
  const before = new Sites(present(tableChange(emptyHostTable, first), 'a change'))
  t.equal(tableChange(first, structuredClone(first)), undefined)
  const proxied = { ...blog, policy: { ...blog.policy, trustedProxies: ['10.0.0.0/8'] } }
  const next = { sites: [a, b, site('d.test')], upstreams: [shop, proxied] }
  const change = present(tableChange(first, next), 'a change')
  t.same(
    [change.sites.map(({ name }) => name), change.upstreams.map(({ key }) => key)],
    [['d.test'], ['blog']],
  )
  const after = new Sites(change, before)
  t.equal(after.find('a.test'), before.find('a.test'))
  t.equal(after.find('b.test')?.routes[0]?.upstream.proxies.length, 1)
  t.same([after.find('c.test'), after.find('d.test')?.name], [undefined, 'd.test'])
})

t.test('the longest matching path wins, and the task receives an equivalent path', async (t) => {
  const route = router(
    {},
    { path: '/api' },
    { path: '/api/v2', isStripped: true },
    { ...prefixed('/old', true), isStripped: true },
    prefixed('/dir/'),
  )
  const table = {
    '/apix': '/ /apix',
    '/api': '/api /api',
    '/api?/v2': '/api /api?/v2',
    '/API': '/ /API',
    '/api/v2': '/api/v2 /',
    '/api/v2?a': '/api/v2 /?a',
    '/api/v2/a%2Fb': '/api/v2 /a%2Fb',
    '/%61pi/x': '/api /%61pi/x',
    '/api%2Fv2': '/ /api%2Fv2',
    '/api/100%': '/api /api/100%',
    '/api/../x?/../y': '/ /x?/../y',
    '/../api/./x/..': '/api /api/',
    '/api/%2e%2E/x': '/ /x',
    '/OLDer': '/old /er',
    '/old../x': '/old /x',
    '/dir': '/ /dir',
    '/dir/x': '/dir /dir/x',
    '/api/a..b/...': '/api /api/a..b/...',
    '/x/..%2Fy': '/ /x/..%2Fy',
    '*': '/ *',
  }
  for (const [target, want] of Object.entries(table)) t.equal(route(target), want, target)
  t.equal(
    router({})('/a/../%62'),
    '/ /a/../%62',
    'a site with only a root route leaves the path unchanged',
  )
})

t.test('no encoding of a path escapes the only route', async (t) => {
  const route = router({ path: '/only' })
  const table = {
    '/only/../secret': undefined,
    '/only/%2e./secret': undefined,
    // Traefik CVE-2025-47952, Envoy CVE-2021-29492.
    '/only/..%2fsecret': 'ambiguous',
    '/only/%2e%2e%5csecret': 'ambiguous',
    '/only/..\\secret': 'ambiguous',
    // Tomcat's parameters (mod_jk CVE-2018-11759).
    '/only/..;/secret': 'ambiguous',
    // Apache CVE-2021-42013.
    '/only/./%%32%65%%32%65/secret': '/only /only/%252e%252e/secret',
  }
  for (const [target, want] of Object.entries(table)) t.equal(route(target), want, target)
})

t.test('no encoding of a path bypasses a password', async (t) => {
  const route = router({}, { ...prefixed('/admin'), basicAuth }, { path: '/admin/open' })
  const refused = [
    ...['//admin', '/ADMIN', '/%2fadmin', '/\\admin', '/;a/admin', '/.;/admin', '/.%2fadmin'],
    ...['/x/..%2fadmin', '/x/..;/admin', '/admin/open/..%2fusers'],
    // nginx decodes the slash and keeps the backslash; WHATWG's URL does the reverse.
    ...['/a\\b/..%2fadmin', '/a%2fb\\..\\admin'],
    // Servlet containers drop parameters before they decode.
    '/;a%2fb/admin',
    // new URL(target, base) treats the first segment of these paths as a host.
    ...['//x/admin', '/\\x/admin'],
  ]
  for (const target of refused) t.equal(route(target), 'ambiguous', target)
  for (const target of ['/admin.php', '/%61dmin', '/admin/open/../x', '/admin/OPEN']) {
    t.match(route(target), /^\/admin /, target)
  }
  for (const target of ['/Open//a%2Fb;c', '/x/admin', '/x?/../admin', '/a..b%2F']) {
    t.equal(route(target), `/ ${target}`)
  }
})

const guards: readonly Partial<SiteRoute>[] = [
  { basicAuth },
  { allowedNetworks: [] },
  { forwardAuth: { url: 'http://auth/', copiedHeaders: [] } },
  { blockedBy: 'a reason' },
]

t.test('no spelling of a path bypasses any kind of guard', async (t) => {
  for (const guard of guards) {
    for (const other of [{}, ...guards.filter((each) => each !== guard)]) {
      const route = router({ path: '/admin', ...guard }, other)
      for (const path of ['//admin', '/ADMIN', '/admin%2fx', '/admin;x', '/x/..%2fadmin'])
        t.equal(route(path), 'ambiguous', `${path} ${JSON.stringify([guard, other])}`)
    }
  }
})

t.test('a guarded route keeps its path while its upstream is missing', async (t) => {
  for (const guard of guards) {
    const routes = [{ path: '/admin', upstream: 'admin', ...guard }, {}]
    const without = new Sites({ sites: [site('a.test', ...routes)], upstreams })
    const added = new Sites({ sites: [], upstreams: [upstream('admin', [])] }, without)
    const removed = new Sites({ sites: [], upstreams: [], removedUpstreams: ['admin'] }, added)
    const reasons = [without, added, removed].map((sites) => {
      const found = findRoute(present(sites.find('a.test'), 'the site'), '/admin')
      return typeof found === 'object' ? found.route.guards?.blockedBy : found
    })
    const unknown = 'this node does not know the service of this route'
    t.strictSame(reasons, [unknown, guard.blockedBy, unknown])
  }
})
