// Tests the translation of Traefik's middlewares, load balancer options and arguments. The expected
// headers and cookies are those that Traefik 3 sends for the same configuration.

import t from 'tap'
import { check } from './reading.ts'

const host = 'R.r.rule=Host(`a.example`)'
const router = (more = '') => `${host}\nR.r.tls=true\n${more}`
/** Returns a router that uses one middleware for each argument. Options are separated by "&". */
const using = (...all: readonly string[]) =>
  router(
    [
      `R.r.middlewares=${all.map((_, at) => `m${at}`)}`,
      ...all.flatMap((text, at) => text.split('&').map((option) => `M.m${at}.${option}`)),
    ].join('\n'),
  )
const at = (text: string) => [`s0 a.example/ ${text}`]
const served = ['s0 a.example/']
const ask = 'forwardauth.address=http://sso:9091/verify'
const asked = 'ask:http://sso:9091/verify'
const password = 'basicauth.users=ali:HASH'

t.test(
  'guards are applied, and a guard with an unsupported option disables the router',
  async (t) => {
    const lan = 'ipallowlist.sourcerange=10.0.0.0/8, 192.168.1.7'
    const file = 'basicauth.usersfile=/run/secrets/users'
    check(t, 'traefik', [
      ['an allow list', [using(lan)], at('allow:10.0.0.0/8,192.168.1.7/32')],
      [
        'two lists',
        [using(lan, 'ipwhitelist.sourcerange=10.1.0.0/16,::1')],
        at('allow:10.1.0.0/16'),
      ],
      ['disjoint lists', [using(lan, 'ipwhitelist.sourcerange=::1')], [], /no address in common/],
      ['an empty list', [using('ipallowlist.sourcerange=')], [], /has 0 addresses/],
      ['a strategy', [using(`${lan}&ipallowlist.ipstrategy.depth=2`)], [], /ipstrategy.depth/],
      ['a server', [using(`${ask}&forwardauth.authResponseHeaders=X-User`)], at(`${asked},x-user`)],
      ['a pattern', [using(`${ask}&forwardauth.authResponseHeadersRegex=X`)], [], /regex/],
      ['two servers', [using(ask, `${ask}2`)], [], /more than once/],
      ['a secret', [using(file), 'ARGS=--api'], at('secret:users')],
      ['another file', [using(`${file}2`), 'ARGS=--api'], [], /no Traefik service mounts a secret/],
      ['allowed hosts', [using('headers.allowedhosts=b.example')], [], /has allowedhosts/],
    ])
  },
)

t.test('an undefined middleware fails closed whatever its name', async (t) => {
  const plain = 'R.p.rule=Host(`a.example`) && PathPrefix(`/x`)\nR.p.entrypoints=web'
  check(t, 'traefik', [
    ['on HTTPS', [router('R.r.middlewares=redirect@file')], [], /redirect@file is not defined/],
    ['on both ports', [`${host}\nR.r.middlewares=https-redirect`], [], /is not defined/],
    ['on HTTP, which is redirected', [router(`${plain}\nR.p.middlewares=redirect`)], served],
    [
      'on HTTP, where a shorter path would serve it',
      [`${host}\nR.r.entrypoints=web\n${plain}\nR.p.middlewares=redirect`],
      [],
      /would receive the requests for a.example\/x/,
    ],
  ])
})

t.test('an order of middlewares that Skep cannot reproduce is noticed', async (t) => {
  const header = (name: string) => `headers.customrequestheaders.${name}=`
  check(t, 'traefik', [
    ['a header after the server', [using(ask, header('X-A'))], at(`${asked} >X-A:`)],
    ['a header before it', [using(header('X-A'), ask)], [], /header x-a before forward auth/],
    ['a replaced password', [using(header('Authorization'), password)], [], /before basicauth/],
    ['a stripped prefix', [using('stripprefix.prefixes=/', ask)], [], /changes the path before/],
    ['an added prefix', [using(ask, 'addprefix.prefix=/x')], at(`${asked} add:/x`)],
    [
      'two changes',
      [using('addprefix.prefix=/x', 'stripprefix.prefixes=/x')],
      [],
      /path more than once/,
    ],
    ['the password first', [using(password, ask)], at(`ali ${asked}`)],
    ['the password last', [using(ask, password)], at(`ali ${asked}`), /ignores the order/],
    [
      'the last request header and the first response header apply',
      [using(...[1, 2].map((n) => `${header('A')}${n}&headers.customresponseheaders.B=${n}`))],
      at('>A:2 <B:1'),
    ],
  ])
})

t.test('headers, compression, cookies and logs are applied or reported', async (t) => {
  const sts = 'headers.stsSeconds=60&headers.stsPreload=true'
  const balancer = (...all: readonly string[]) =>
    router(all.map((option) => `S.x.loadbalancer.${option}`).join('\n'))
  const v1 = (...all: readonly string[]) =>
    ['frontend.rule=Host:a.example', ...all].map((label) => `traefik.${label}`).join('\n')
  check(t, 'traefik', [
    ['HSTS', [using(sts)], at('<Strict-Transport-Security:max-age=60; preload (https)')],
    [
      'security headers',
      [
        using(
          'headers.frameDeny=true&headers.browserXssFilter=false&headers.referrerPolicy=origin',
        ),
      ],
      at('<X-Frame-Options:DENY <Referrer-Policy:origin'),
    ],
    ['a framing header', [using('headers.customresponseheaders.connection=x')], [], /cannot be/],
    ['CORS', [using('headers.accesscontrolmaxage=1')], served, /ignores headers.accesscontrol/],
    ['compression', [using('compress=true')], at('gzip')],
    ['its options', [using('compress.minresponsebodybytes=9')], at('gzip'), /ignores compress.min/],
    ['a cookie', [balancer('sticky.cookie=true')], at('cookie:_x,Path=/')],
    ['no cookie', [balancer('sticky.cookie=false', 'sticky.cookie.name=c')], served],
    [
      'its attributes',
      [balancer(...['name=c', 'secure=true', 'sameSite=lax'].map((one) => `sticky.cookie.${one}`))],
      at('cookie:c,Path=/,SameSite=Lax,Secure'),
    ],
    ['an invalid one', [balancer('sticky.cookie.path=/;x')], at('cookie:_x,Path=/'), /path=\/;x/],
    [
      'ignored options',
      [balancer('passhostheader=false', 'healthcheck.path=/', 'healthcheck.port=1')],
      served,
      /^s0 router r is served, but Skep ignores healthcheck, passhostheader=false$/,
    ],
    ['a default value', [balancer('passhostheader=true')], served],
    ['a log', [router('R.r.observability.accesslogs=true')], at('log')],
    ["Traefik's log", [router(), 'ARGS=--accesslog'], at('log')],
    ['an exception', [router('R.r.observability.accesslogs=false'), 'ARGS=--accesslog'], served],
    [
      'the labels of v1',
      [
        v1(
          'backend.loadbalancer.stickiness=true',
          'backend.loadbalancer.stickiness.cookieName=c',
          'frontend.headers.customRequestHeaders=A:1||B:2',
          'frontend.headers.SSLRedirect=true',
          'frontend.headers.SSLHost=b.example',
        ),
      ],
      at('>A:1 >B:2 cookie:c,Path=/'),
      /ignores sslhost/,
    ],
  ])
})

t.test('no password is requested on plain HTTP if Traefik would have redirected', async (t) => {
  const guarded = `${host}\nR.r.middlewares=m\nM.m.${password}`
  const all = (priority: number) =>
    `R.all.rule=HostRegexp(\`{host:.+}\`)\nR.all.entrypoints=web\nR.all.priority=${priority}\nR.all.middlewares=tls\nM.tls.redirectscheme.scheme=https`
  const redirect = 'ARGS=--entryPoints.web.http.redirections.entryPoint.to=websecure'
  check(t, 'traefik', [
    ['no redirect', [guarded, 'ARGS=--entrypoints.web.address=:80'], at('serve ali')],
    ['an entry point', [guarded, redirect], at('ali')],
    ['a router for HTTP only', [`${guarded}\nR.r.entrypoints=web`, redirect], at('ali')],
    ['a separate value', [guarded, redirect.replace('to=', 'to ')], at('ali')],
    ['v1', [guarded, 'ARGS=--entryPoints=Name:http Redirect.EntryPoint:https'], at('ali')],
    ['a router for all names', [guarded, all(1)], at('ali')],
    ['a public route that outranks that router', [host, all(1)], at('serve')],
    ['a public route that does not', [host, all(99)], served],
  ])
})

t.test("the settings of Traefik's entry points apply to their routers", async (t) => {
  const entry = (option: string) => `ARGS=--entrypoints.websecure.http.${option}`
  const v1 = 'ARGS=--docker.domain=example'
  check(t, 'traefik', [
    ['a middleware', [router(), `${entry('middlewares=m@swarm')}\nM.m.${password}`], at('ali')],
    ['an undefined one', [router(), entry('middlewares=m@file')], [], /m@file is not defined/],
    ['TLS options', [router(), entry('tls.options=mtls@file')], [], /may restrict access/],
    ['the default rule of v1', ['traefik.port=81', v1], ['s0:81 s0.example/ serve']],
    [
      'a hidden service',
      ['traefik.port=81', `${v1} --docker.exposedByDefault=false`],
      [],
      /no rule/,
    ],
  ])
})

t.test('rules without a host name and simple patterns become routes', async (t) => {
  const pattern = (text: string, more = '') => `R.r.rule=HostRegexp(\`${text}\`)\n${more}`
  const path = 'R.n.rule=PathPrefix(`/x`)'
  const any = 's0 */x off serve'
  const wildcard = ['s0 *.a.example/ serve']
  const sso = 'R.r.middlewares=sso@file'
  check(t, 'traefik', [
    ['a path', [path], [any]],
    [
      'beside a name',
      [path, router()],
      [any, 's1 a.example/'],
      /only for names that have no other/,
    ],
    ['beside a refused name', [path, router(sso)], [], /requests for a.example\/x/, /sso@file/],
    ['a name', [pattern('^a\\.example$')], at('serve')],
    ['subdomains in v3', [pattern('^.+\\.a\\.example$')], wildcard],
    ['subdomains in v2', [pattern('{name:[a-z0-9-]+}.a.example')], wildcard],
    ['a narrower pattern', [pattern('{name:[a-c]+}.a.example')], [], /has HostRegexp/],
    [
      'a guarded pattern with a higher priority',
      [router(), pattern('{name:.+}.example', `${sso}\nR.r.priority=99`)],
      [],
      ...[/would receive/, /sso@file/],
    ],
    [
      'a wildcard over a refused name',
      [router(sso), pattern('{name}.example')],
      [],
      ...[/sso@file/, /would receive the requests for a.example/],
    ],
  ])
})

t.test('services that repeat a router and its Traefik service share the route', async (t) => {
  const member = (name: string, port = 81, stack = 'shop') =>
    router(`S.${name}.loadbalancer.server.port=${port}\ncom.docker.stack.namespace=${stack}`)
  const first = ['s0:81 a.example/']
  check(t, 'traefik', [
    ['peers', [member('x'), member('x')], [`${first} peers:s1`, 's1:81 a.example/ peers:s0']],
    ['another Traefik service', [member('x'), member('y')], first, /^s1.*belongs to/],
    ['another stack', [member('x'), member('x', 81, 'copy')], first, /^s1.*belongs to/],
    ['another port', [member('x'), member('x', 82)], first, /^s1.*belongs to/],
  ])
})
