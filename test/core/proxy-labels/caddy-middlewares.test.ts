// Tests the translation of the Caddy directives that restrict or modify requests. The expected
// behaviour comes from caddyserver.com/docs/caddyfile.

import t from 'tap'
import { check } from './reading.ts'

const upstream = '{{upstreams 81}}'
const only = (...all: readonly string[]) => [
  ['caddy=a.example', ...all.map((label) => `caddy.${label}`)].join('\n'),
]
const site = (...all: readonly string[]) => only(`reverse_proxy=${upstream}`, ...all)
const at = (text: string) => [`s0:81 a.example/ ${text}`.trim()]

t.test('the usual forms of an allow list are applied', async (t) => {
  const lan = at('allow:10.0.0.0/8')
  const [inside, outside] = ['@in.remote_ip=10.0.0.0/8', '@out.not=remote_ip 10.0.0.0/8']
  const handle = ['handle=@in', `handle.reverse_proxy=${upstream}`]
  check(t, 'caddy', [
    ['respond', site(outside, 'respond=@out "Go away" 403'), lan],
    ['abort', site('@out=not client_ip 10.0.0.0/8', 'abort=@out'), lan],
    ['a block', site('@out.not.remote_ip=10.0.0.0/8', 'handle=@out', 'handle.abort='), lan],
    ['a matcher of the proxy', only(inside, `reverse_proxy=@in ${upstream}`), lan],
    ['a handle with a fallback', only(inside, ...handle, 'handle_1.respond=403'), lan],
    [
      'one path',
      site(outside, '@out.path=/admin*', 'abort=@out'),
      [...at(''), 's0:81 a.example/admin allow:10.0.0.0/8'],
    ],
    [
      'a rejection that Caddy runs after the handle',
      only(outside, 'abort=@out', `handle.reverse_proxy=${upstream}`),
      lan,
      /Caddy would run abort too late/,
    ],
    ['a deny list', site(inside, 'abort=@in'), [], /it has abort/],
    ['a further condition', site(outside, '@out.method=POST', 'abort=@out'), [], /it has abort/],
    [
      'a negated pair',
      site('@out.not.remote_ip=::1', '@out.not.path=/x*', 'abort=@out'),
      [],
      /abort/,
    ],
    ['a rejection that precedes the proxy', site('respond=403'), [], /it has respond/],
  ])
})

t.test('forward_auth is applied unless the server would get another request', async (t) => {
  const ask = ['forward_auth=sso:9091', 'forward_auth.uri=/verify?rd=x']
  const stripped = [`reverse_proxy=${upstream}`, ...ask].map((label) => `handle_path.${label}`)
  check(t, 'caddy', [
    [
      'copied headers',
      site(...ask, 'forward_auth.copy_headers=Remote-User Remote-Name'),
      at('ask:http://sso:9091/verify?rd=x,remote-user,remote-name'),
    ],
    ['a renamed header', site(...ask, 'forward_auth.copy_headers=A>B'), [], /not a valid header/],
    ['another option', site(...ask, 'forward_auth.header_up=A b'), [], /forward_auth.header_up/],
    ['a stripped path', only('handle_path=/x/*', ...stripped), [], /strips a prefix before/],
  ])
})

t.test('headers, compression, cookies and logs are applied or reported', async (t) => {
  const option = (text: string) => site(`reverse_proxy.${text}`)
  check(t, 'caddy', [
    ['a header', site('header=X-A "b c"'), at('<X-A:b c')],
    ['a block', site('header.-Server=', 'header.X-A=b', 'header.defer='), at('<Server: <X-A:b')],
    ['one path', site('header=/x* X-A b'), [...at(''), 's0:81 a.example/x <X-A:b']],
    ['a replacement', site('header=X-A b c'), [], /header X-A in this form/],
    ['a removal for the task', option('header_up=-X-User'), at('>X-User:')],
    ['a wildcard', option('header_up=-X-*'), [], /in this form/],
    ['a placeholder', option('header_up=X-User {http.auth.user.id}'), [], /in this form/],
    ['a header that Skep sets', option('header_up=X-Real-IP {remote_host}'), at('')],
    ['header_down', option('header_down=X-A b'), at('<X-A:b')],
    ['encode and log', site('encode=zstd gzip', 'log='), at('log gzip')],
    ['a log file', site('log.output=file /x'), at('log'), /ignores log.output/],
    ['a cookie', option('lb_policy=cookie'), at('cookie:lb,Path=/')],
    ['another policy', option('lb_policy=first'), at(''), /ignores lb_policy/],
    ['a health check', option('health_uri=/'), at(''), /ignores health_uri/],
  ])
})
