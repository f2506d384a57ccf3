// Tests the parsing of Traefik labels. The expected behaviour comes from doc.traefik.io (v3
// "Routers" and "Middlewares", 1.7 "Docker Provider") and from Traefik's
// pkg/provider/docker/config.go.

import t from 'tap'
import { check, hash, labelsOf, type Row, read } from './reading.ts'

const host = 'Host(`a.example`)'
/** Returns the labels of an HTTPS router named r, followed by `more`. */
const router = (more = '', rule = host) => `R.r.rule=${rule}\nR.r.tls=true\n${more}`
const using = (middleware: string, rule = host) => router(`R.r.middlewares=m\n${middleware}`, rule)
const below = (path: string) => `${host} && PathPrefix(\`${path}\`)`
const served = ['s0 a.example/']
const rule = (text: string, want: readonly string[], ...why: RegExp[]): Row => [
  text,
  [router('', text)],
  want,
  ...why,
]

t.test('Host and PathPrefix rules become routes, and other rules are explained', async (t) => {
  check(t, 'traefik', [
    rule('host("A.Example", `bücher.example`)', ['s0 a.example/', 's0 xn--bcher-kva.example/']),
    rule('Host(`b.example`) || Host(`a.example`) && PathPrefix(`/x/`)', [
      's0 b.example/',
      's0 a.example/x/',
    ]),
    rule(`${host} && (PathPrefix(\`/x\`) || PathPrefix(\`/y\`))`, [
      's0 a.example/x',
      's0 a.example/y',
    ]),
    rule(`PathPrefix(\`/x/y\`) && ${below('/x')}`, ['s0 a.example/x/y']),
    rule(`${host} && Host(\`b.example\`)`, [], /no request can match/),
    rule('PathPrefix(`/x`)', [], /^s0 router r is not served: its rule has no host name/),
    rule(`${host} && ClientIP(\`10.0.0.0/8\`)`, [], /has ClientIP, but only Host and PathPrefix/),
    rule(`${host} && !PathPrefix(\`/admin\`)`, [], /has !/),
    rule(`${host} && Path(\`/x\`)`, [], /has Path\(\/x\)/),
    rule(below('/user/{id:[0-9]+}'), [], /has PathPrefix\(/),
    rule(below('x'), [], /does not begin with a slash/),
    rule('Host(`a b`)', [], /"a b" is not a valid host name/),
    rule(`${host} &&`, [], /cannot be parsed: the rule is incomplete/),
    rule(`${host})`, [], /cannot be parsed: at \)/),
    rule('Host(`a.example)', [], /cannot be parsed: at `/),
    rule('('.repeat(50), [], /nested more than 20 levels deep/),
    ['too many', [router('', Array(101).fill(host).join('||'))], [], /more than 100 names/],
  ])
})

t.test("entry points, TLS settings and services determine a router's route", async (t) => {
  const plain = `R.p.rule=${host}\nR.p.entrypoints=web`
  const server = 'loadbalancer.server'
  check(t, 'traefik', [
    ['no entry point', [`R.r.rule=${host}`], ['s0 a.example/ serve']],
    ['HTTP only', [plain], ['s0 a.example/ off serve']],
    ['TLS of the entry point', [`R.r.rule=${host}\nR.r.entrypoints=websecure`], served],
    ['a router for each', [router(plain)], ['s0 a.example/ serve']],
    [
      'one that redirects',
      [router(`${plain}\nR.p.middlewares=m\nM.m.redirectscheme.scheme=https`)],
      served,
    ],
    ['one named so', [router(`R.p.rule=${host}\nR.p.middlewares=https-redirect@file`)], served],
    ['nothing but that', [`${plain}\nR.p.middlewares=redirect`], [], /only redirects to HTTPS/],
    [
      'for all names',
      ['R.p.rule=HostRegexp(`.+`)\nR.p.entrypoints=web\nR.p.middlewares=redirect'],
      [],
    ],
    [
      'a path for HTTP only',
      [plain, router('', below('/x'))],
      ['s0 a.example/ serve', 's1 a.example/x'],
    ],
    [
      'another entry point',
      [router('R.r.entrypoints=vpn')],
      [],
      /entry point vpn may not be public/,
    ],
    ['beside a usual one', [router('R.r.entrypoints=vpn, https')], served],
    ['TLS options', [router('R.r.tls.options=mtls@file')], [], /client certificates/],
    ['an unknown key', [router('R.r.parentrefs=gate')], [], /it has parentrefs/],
    ['keys in any case', [`Traefik.HTTP.Routers.R.Rule=${host}\nR.r.TLS.certResolver=le`], served],
    ['a key twice', [router('R.r.Middlewares=m\nR.r.middlewares=')], [], /is given twice/],
    ['a misspelt key', [router('traefik.http.router.r.middlewares=m')], [], /is not recognized/],
    ['switched off', [router('traefik.enable=False')], []],
    ['neither on nor off', [router('traefik.enable=no')], [], /true or false, not "no"/],
    ['no router', ['traefik.enable=true'], [], /default router is not served: it has no rule/],
    ['TCP', ['traefik.tcp.routers.db.rule=HostSNI(`*`)'], [], /TCP router db .* publish its port/],
    [
      'the only service',
      [router(`S.x.${server}.port=81\nS.x.${server}.scheme=h2c`)],
      ['s0:81 a.example/ h2c'],
    ],
    [
      'a named one',
      [router(`R.r.service=y@swarm\nS.x.${server}.port=1\nS.y.${server}.port=2`)],
      ['s0:2 a.example/'],
    ],
    [
      'one of two',
      [router(`S.x.${server}.port=1\nS.y.${server}.port=2`)],
      [],
      /which of 2 services/,
    ],
    ["Traefik's own", [router('R.r.service=api@internal')], [], /routes to api@internal/],
    ['no port', [router(`S.x.${server}.port=65536`)], [], /from 1 to 65535, not "65536"/],
    [
      'middlewares of a service',
      [router('S.x.middlewares=m')],
      [],
      /its service x has middlewares/,
    ],
  ])
})

t.test('supported middlewares are applied, and others disable the router', async (t) => {
  const auth = 'M.m.basicauth.users=ali:HASH'
  check(t, 'traefik', [
    ['basicauth', [using(`${auth}, bo:HASH`)], ['s0 a.example/ ali,bo']],
    ["another service's", [router('R.r.middlewares=M@docker'), auth], ['s0 a.example/ ali']],
    ['defined twice alike', [using(auth), auth], ['s0 a.example/ ali']],
    [
      'defined differently',
      [using(auth), 'M.m.basicauth.users=bo:HASH'],
      [],
      /two services define/,
    ],
    [
      'of a service that is off',
      [using(''), `${auth}\ntraefik.enable=false`],
      [],
      /not defined in the labels of any service/,
    ],
    [
      'in a file',
      [router(`R.r.middlewares=m@file\n${auth}`)],
      [],
      /m@file is not defined in the labels of any service/,
    ],
    [
      'users in a file',
      [using(`${auth}\nM.m.basicauth.usersfile=/u`)],
      [],
      /has basicauth.usersfile/,
    ],
    [
      'a header that the task trusts',
      [using(`${auth}\nM.m.basicauth.headerField=X`)],
      [],
      /headerfield/,
    ],
    ['no users', [using('M.m.basicauth.users=')], [], /has 0 users/],
    [
      'a hash without its dollars',
      [using('M.m.basicauth.users=ali:2y05')],
      [],
      /user "ali" .* as \$\$/,
    ],
    [
      'a hash without a name',
      [using('M.m.basicauth.users=HASH')],
      [],
      /is not in the form NAME:HASH$/,
    ],
    [
      'two kinds in one',
      [using(`${auth}\nM.m.ipallowlist.sourcerange=::1`)],
      [],
      /has ipallowlist/,
    ],
    [
      'two passwords',
      [router(`R.r.middlewares=m,n\n${auth}\nM.n.basicauth.users=bo:HASH`)],
      [],
      /basicauth more than once/,
    ],
    ['another kind', [using('M.m.digestauth.users=x')], [], /middleware m is digestauth, which/],
    ['behind a redirect', [router('R.r.middlewares=redirect,sso@file')], [], /sso@file/],
    [
      'a redirect by name only',
      [router('R.r.middlewares=redirect\nM.redirect.digestauth.users=x')],
      [],
      /is digestauth/,
    ],
    [
      'a redirect to a login',
      [router('R.r.middlewares=oauth-redirect@file')],
      [],
      /is not defined in the labels/,
    ],
    [
      'one to OIDC',
      [router('R.r.middlewares=oidc-redirect@file')],
      [],
      /is not defined in the labels/,
    ],
    [
      'one to SAML',
      [router('R.r.middlewares=redirect-saml@file')],
      [],
      /is not defined in the labels/,
    ],
    [
      'one to Keycloak',
      [router('R.r.middlewares=keycloak-redirect@file')],
      [],
      /is not defined in the labels/,
    ],
    [
      'a redirect to HTTP',
      [using('M.m.redirectscheme.scheme=http')],
      [],
      /something other than https/,
    ],
    ['strip', [using('M.m.stripprefix.prefixes=/y,/x', below('/x'))], ['s0 a.example/x strip']],
    [
      'strip of another path',
      [using('M.m.stripprefix.prefixes=/y', below('/x'))],
      ['s0 a.example/x'],
    ],
    [
      'strip of a part',
      [using('M.m.stripprefix.prefixes=/x', below('/x/y'))],
      [],
      /it strips \/x, but only/,
    ],
    [
      'chains',
      [
        using(
          'M.m.chain.middlewares=n,tls\nM.tls.redirectscheme.scheme=https\nM.n.chain.middlewares=a\nM.a.basicauth.users=ali:HASH',
        ),
      ],
      ['s0 a.example/ ali'],
    ],
    ['a chain of itself', [using('M.m.chain.middlewares=m,m')], [], /more than 50 middlewares/],
  ])
  const labels = {
    ...labelsOf(using(`${auth}\nM.m.basicauth.removeheader=true`)),
    'traefik.http.middlewares.m.basicauth.realm': 'a"\r\nb',
  }
  t.same(read('traefik', [labels]).routes[0]?.basicAuth, {
    realm: 'a___b',
    users: [`ali:${hash}`],
    isRemoved: true,
  })
})

t.test('Traefik v1 frontends become routes', async (t) => {
  const frontend = (more: string) =>
    `traefik.frontend.rule=Host:a.example\ntraefik.frontend.${more}`
  check(t, 'traefik', [
    [
      'names and a path',
      ['traefik.frontend.rule=Host:a.example, b.example; PathPrefixStrip: /x;\ntraefik.port=81'],
      ['s0:81 a.example/x serve strip', 's0:81 b.example/x serve strip'],
    ],
    ['a password', [frontend('auth.basic=ali:HASH')], ['s0 a.example/ serve ali']],
    ['as 1.7 has it', [frontend('auth.basic.users=ali:HASH')], ['s0 a.example/ serve ali']],
    ['an empty one', [frontend('auth.basic=')], [], /has 0 users/],
    ['a redirect', [frontend('redirect.entryPoint=https')], served],
    [
      'a list of addresses',
      [frontend('whiteList.sourceRange=::1')],
      ['s0 a.example/ serve allow:::1/128'],
    ],
    ['a modifier', ['traefik.frontend.rule=Host:a.example;ReplacePath:/x'], [], /has ReplacePath/],
    [
      'an added prefix',
      ['traefik.frontend.rule=Host:a.example;AddPrefix:/x'],
      ['s0 a.example/ serve add:/x'],
    ],
    [
      'segments have the password of all',
      [
        frontend(
          'auth.basic=ali:HASH\ntraefik.x.port=1\ntraefik.y.port=2\ntraefik.y.frontend.rule=Host:b.example',
        ),
      ],
      ['s0:1 a.example/ serve ali', 's0:2 b.example/ serve ali'],
    ],
  ])
})
