// Tests which changes to a shared domain need the grant for the whole domain.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { checkSharedHosts } from '../../../../core/command/access/shared-hosts.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { hostsOf } from '../../../../core/store/hosts.ts'
import { open } from '../../machine/support/one-service.ts'
import { secretSpec, serviceSpec } from './support.ts'

const skep = (target: string, options: Labels = {}): Labels => ({
  'skep.host': target,
  ...Object.fromEntries(Object.entries(options).map(([key, value]) => [`skep.host.${key}`, value])),
})
const traefik = (name: string, options: Labels = {}): Labels => ({
  'traefik.enable': 'true',
  [`traefik.http.routers.${name}.rule`]: `Host(\`site.lan\`) && PathPrefix(\`/${name}\`)`,
  [`traefik.http.services.${name}.loadbalancer.server.port`]: '80',
  ...Object.fromEntries(
    Object.entries(options).map(([key, value]) => [`traefik.http.${key}`, value]),
  ),
})
const caddy = (path: string): Labels => ({
  caddy: 'site.lan',
  'caddy.reverse_proxy': `${path}* {{upstreams 80}}`,
})
const own = (options?: Labels): Labels => skep('site.lan/b', options)
const billing = skep('site.lan/billing')

function openSite(proxy: 'traefik' | 'caddy' = 'traefik') {
  const cluster = open()
  cluster.submit({ type: 'host-labels.set', proxy })
  cluster.submit({ type: 'secret.create', spec: secretSpec('shop_tls') })
  const set = (name: string, labels: Labels): readonly string[] => {
    const spec = serviceSpec(name, { labels })
    const { id, version = 0 } = cluster.view.named('service', name) ?? {}
    return cluster.submit(
      id === undefined
        ? { type: 'service.create', spec }
        : { type: 'service.update', id, version, spec, rollback: false },
    ).warnings
  }
  /** Makes a change, and returns the check of that change for the stack shop. */
  const checkOf = (change: () => unknown): (() => void) => {
    const before = hostsOf(cluster.view)
    change()
    return () => checkSharedHosts(before, { view: cluster.view, stack: 'shop' })
  }
  return { cluster, set, checkOf }
}

t.test('a change that reaches another stack needs the whole domain', async (t) => {
  const sts = { 'routers.b.middlewares': 'sts', 'middlewares.sts.headers.stsSeconds': '60' }
  const cases: readonly (readonly [string, other: Labels, shop: Labels, domain?: string])[] = [
    ['HTTPS setting', billing, own({ https: 'off' })],
    ['HTTPS setting', billing, own({ https: 'secret:shop_tls' })],
    ['HTTPS setting', skep('site.lan/billing', { https: 'local' }), own()],
    ['nodes', billing, own({ nodes: 'node.role==worker' })],
    ['nodes', skep('site.lan/billing', { nodes: 'node.role==manager' }), own()],
    ['HSTS header', skep('site.lan'), own({ hsts: 'true' })],
    ['HSTS header', billing, own({ 'response-headers': 'strict-transport-security: max-age=0' })],
    ['HSTS header', skep('a.b.site.lan'), own({ hsts: 'true includeSubDomains' })],
    [
      'certificate',
      skep('a.site.lan'),
      skep('*.site.lan/b', { https: 'secret:shop_tls' }),
      '*.site.lan',
    ],
    ['HTTPS setting', traefik('a', { 'routers.a.tls': 'true' }), own({ https: 'off' })],
    [
      'HTTPS setting',
      traefik('a', { 'routers.a.entrypoints': 'web' }),
      traefik('b', { 'routers.b.tls': 'true' }),
    ],
    ['HSTS header', billing, traefik('b', sts)],
    ['routes', traefik('billing'), traefik('b', { 'routers.b.priority': '999' })],
    ['HTTPS setting', caddy('/a'), { ...caddy('/b'), 'caddy.tls': 'internal' }],
    ['routes', caddy('/a'), { ...caddy('/b'), 'caddy.import': 'unknown' }],
  ]
  for (const [words, other, shop, domain = 'site.lan'] of cases) {
    const { cluster, set, checkOf } = openSite('caddy' in shop ? 'caddy' : 'traefik')
    set('other_web', other)
    const check = checkOf(() => set('shop_web', shop))
    const message = `cannot change the ${words} of ${domain},`
    t.throws(check, { code: 'forbidden', message }, JSON.stringify(shop))
    cluster.submit({ type: 'stack.allow', stack: 'shop', grants: [`host:${domain}`] })
    t.doesNotThrow(check)
  }
})

t.test('a change that reaches no other stack needs only the path', async (t) => {
  const cases: readonly (readonly [other: Labels, shop: Labels])[] = [
    [skep('a.site.lan'), own({ https: 'off', hsts: 'true', nodes: 'node.role==worker' })],
    [skep('site.lan'), own({ https: 'off', nodes: 'node.role==worker' })],
    [billing, own({ http: 'serve', allow: '10.0.0.0/8', strip: 'true' })],
    [
      skep('site.lan/billing', { https: 'local', hsts: 'true' }),
      own({ https: 'local', hsts: 'true' }),
    ],
    [traefik('a'), traefik('b')],
  ]
  for (const [other, shop] of cases) {
    const { set, checkOf } = openSite()
    set('other_web', other)
    t.doesNotThrow(
      checkOf(() => set('shop_web', shop)),
      JSON.stringify(shop),
    )
  }
})

t.test('a stack may keep or give up a setting, and the other service is warned', async (t) => {
  const { set, checkOf } = openSite()
  t.notMatch(set('shop_web', own({ https: 'off' })).join(), 'does not apply')
  t.match(
    set('other_web', billing).join(),
    'HTTPS setting of this service does not apply to site.lan',
  )
  t.doesNotThrow(checkOf(() => set('shop_web', own({ https: 'off', strip: 'true' }))))
  t.doesNotThrow(checkOf(() => t.notMatch(set('shop_web', own()).join(), 'does not apply')))
})

t.test('a removal cannot bring the setting of a longer path into effect', async (t) => {
  const { cluster, set, checkOf } = openSite()
  set('other_web', billing)
  set('shop_web', own())
  set('shop_api', skep('site.lan/b/c', { https: 'off' }))
  const { id } = present(cluster.view.named('service', 'shop_web'), 'the service')
  t.throws(
    checkOf(() => cluster.submit({ type: 'service.remove', id })),
    { code: 'forbidden' },
  )
})
