// Tests the parsing of Caddy labels. The expected behaviour comes from caddy-docker-proxy's README
// and caddyfile/merge.go, and from caddyserver.com/docs/caddyfile.

import t from 'tap'
import { check, labelsOf, read } from './reading.ts'

const proxy = 'reverse_proxy={{upstreams 81}}'
const site = (more = '', address = 'a.example') => `caddy=${address}\ncaddy.${proxy}\n${more}`
const only = (more: string) => `caddy=a.example\n${more}`
const served = ['s0:81 a.example/']

t.test('supported sites and upstreams become routes, and others are explained', async (t) => {
  check(t, 'caddy', [
    ['several names', [site('', 'a.example, *.b.example')], [...served, 's0:81 *.b.example/']],
    ['HTTP only', [site('', 'http://a.example')], ['s0:81 a.example/ off serve']],
    ['both', [site('', 'a.example:80 https://a.example')], ['s0:81 a.example/ serve']],
    [
      'another port',
      [site('', 'a.example:8443')],
      [],
      /^s0 site a.example:8443 is not served: only ports/,
    ],
    ['no name', [site('', ':80')], [], /has no host name/],
    ['a path in the address', [site('', 'a.example/x')], [], /use handle/],
    [
      'two sites',
      [
        'caddy_0=a.example\ncaddy_0.reverse_proxy={{upstreams}}\ncaddy_1=b.example\ncaddy_1.reverse_proxy={{ upstreams https }}',
      ],
      ['s0:80 a.example/', 's0:443 b.example/ https'],
    ],
    ['gRPC', [only('caddy.reverse_proxy=h2c://{{upstreams 9}}')], ['s0:9 a.example/ h2c']],
    ['another upstream', [only('caddy.reverse_proxy=db:80')], [], /proxies to "db:80"/],
    ['tls internal', [site('caddy.tls=internal')], ['s0:81 a.example/ local']],
    ['tls with an address', [site('caddy.tls=me@a.example')], served],
    [
      'certificates of clients',
      [site('caddy.tls.client_auth.mode=require')],
      [],
      /tls.client_auth/,
    ],
    ['global options', ['caddy.email=me@a.example\ncaddy_ingress_network=x'], []],
    ['another directive', [site('caddy.authorize=with sso')], [], /it has authorize, which is not/],
    [
      'an unsupported option of the proxy',
      [site('caddy.reverse_proxy.rewrite=/x')],
      [],
      /reverse_proxy.rewrite/,
    ],
    [
      'a named matcher',
      [only('caddy.@in.method=GET\ncaddy.reverse_proxy=@in {{upstreams}}')],
      [],
      /matcher @in/,
    ],
    ['too many', [site('', 'a.example '.repeat(201))], [], /more than 200 addresses/],
    ['nothing', [only('')], [], /no reverse_proxy/],
  ])
})

t.test('path matchers become route prefixes', async (t) => {
  const route = 'caddy.route=/x/*\ncaddy.route.1_reverse_proxy={{upstreams 81}}\ncaddy.route'
  check(t, 'caddy', [
    ['a matcher', [only('caddy.reverse_proxy=/X* {{upstreams 81}}')], ['s0:81 a.example/x']],
    [
      'an exact one',
      [only('caddy.reverse_proxy=/x {{upstreams 81}}')],
      [],
      /matcher \/x, but only/,
    ],
    [
      'handle_path of another service',
      [site(), only(`caddy.handle_path=/x/*\ncaddy.handle_path.0_${proxy}`)],
      [...served, 's1:81 a.example/x/ strip'],
    ],
    ['a route that strips', [only(`${route}.0_uri=strip_prefix /x`)], ['s0:81 a.example/x/ strip']],
    ['too late', [only(`${route}.2_uri=strip_prefix /x`)], [], /it has uri/],
    [
      'a handle that keeps out',
      [site('caddy.handle=/x/*\ncaddy.handle.respond=403')],
      [],
      ...[/it has respond/, /would receive the requests for a.example\/x\//],
    ],
  ])
  const { routes } = read('caddy', [labelsOf(only('caddy.reverse_proxy=/X/* {{upstreams}}'))])
  t.match(routes, [{ path: '/x', prefix: { text: '/x/', isCaseless: true } }])
})

t.test('basicauth protects the same paths as in Caddy', async (t) => {
  const auth = 'caddy.basicauth.ali=HASH'
  const part = only(`caddy.handle_path=/x/*\ncaddy.handle_path.${proxy}`)
  check(t, 'caddy', [
    ['for all', [site(`${auth}\ncaddy.basicauth.b\\.o=HASH`)], ['s0:81 a.example/ ali,b.o']],
    [
      'by its new name',
      [site('caddy.basic_auth=* bcrypt\ncaddy.basic_auth.ali=HASH')],
      ['s0:81 a.example/ ali'],
    ],
    [
      'for a path',
      [site(`caddy.basicauth=/admin*\n${auth}`)],
      [...served, 's0:81 a.example/admin ali'],
    ],
    [
      "for another service's path too",
      [site(auth), part],
      ['s0:81 a.example/ ali', 's1:81 a.example/x/ strip ali'],
    ],
    [
      'inside a handle',
      [`${part}\ncaddy.handle_path.basicauth.ali=HASH`],
      ['s0:81 a.example/x/ strip ali'],
    ],
    [
      'inside a stripped path',
      [`${part}\ncaddy.basicauth=/x/y*\n${auth}`],
      [],
      /inside a stripped path/,
    ],
    ['of a snippet', [site('caddy.import=in'), `caddy=(in)\n${auth}`], ['s0:81 a.example/ ali']],
    ['of a file', [site('caddy.import=in')], [], /it has import/],
    ['for a named matcher', [site(`caddy.basicauth=@out\n${auth}`)], [], /matcher @out/],
    ['from the environment', [site('caddy.basicauth.ali={env.PASS}')], [], /hash of user "ali"/],
    [
      'two',
      [site(auth), only('caddy.basicauth.bo=HASH')],
      [],
      /^s0.*more than once/,
      /^s1.*more than once/,
    ],
    [
      "another service's guard",
      [site(), only('caddy.forward_auth=x')],
      [],
      /^s0.*forward_auth/,
      /^s1/,
    ],
    [
      'a wildcard does not receive the requests of an unserved name',
      [site('', '*.example'), site('caddy.forward_auth=x')],
      [],
      ...[/^s0.* requests for a.example\/ of site a.example of service s1/, /^s1/],
    ],
    [
      'a wildcard coexists with a name that is served',
      [site('', '*.example'), site(auth)],
      ['s0:81 *.example/', 's1:81 a.example/ ali'],
    ],
  ])
})
