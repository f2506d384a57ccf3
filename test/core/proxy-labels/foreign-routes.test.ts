// Tests how several routers combine: no access restriction may be lost, and every unserved router
// gets an explanation.

import fc from 'fast-check'
import t from 'tap'
import { limits } from '../../../core/base/limits.ts'
import { check, labelsOf, read } from './reading.ts'

const guards =
  'M.ali.basicauth.users=ali:HASH\nM.bo.basicauth.users=bo:HASH\nM.sso.forwardauth.address=x'
/**
 * Builds the labels of a router for a.example. `words` holds a path prefix and optional
 * middlewares, as in "/admin ali".
 */
function router(words: string, more = '', name = 'r'): string {
  const [path, middlewares = ''] = words.split(' ')
  const rule = `Host(\`a.example\`) && PathPrefix(\`${path}\`)`
  return `R.${name}.rule=${rule}\nR.${name}.entrypoints=https\nR.${name}.middlewares=${middlewares}\n${guards}\n${more}`
}
const plain = (words: string) => router(words, 'R.p.entrypoints=http', 'p')
const nameless = (more = '') => `R.n.rule=PathPrefix(\`/metrics\`)\nR.n.middlewares=sso\n${more}`
const isSso = /is forwardauth/

t.test('the requests of a guard go to no laxer route', async (t) => {
  check(t, 'traefik', [
    [
      'a password beside an open path',
      [router('/'), router('/admin ali')],
      ['s0 a.example/', 's1 a.example/admin ali'],
    ],
    [
      'an open path below a password',
      [router('/ ali'), router('/pub/')],
      ['s0 a.example/ ali', 's1 a.example/pub/'],
    ],
    [
      'a guard that is not carried out',
      [router('/'), router('/admin sso'), router('/api')],
      ['s2 a.example/api'],
      /^s0 router r is not served: it would get the requests for a.example\/admin of router r of service s1, which is not served$/,
      isSso,
    ],
    ['nor does a password stand for it', [router('/ ali'), router('/admin sso')], [], /^s0/, isSso],
    ['all shorter ones', [router('/'), router('/a'), router('/a/b sso')], [], /^s0/, /^s1/, isSso],
    [
      'a longer one was open before',
      [router('/ sso'), router('/pub')],
      ['s1 a.example/pub'],
      isSso,
    ],
    [
      'but not below a priority',
      [router('/ ali', 'R.r.priority=99'), router('/pub')],
      ['s0 a.example/ ali'],
      /^s1/,
    ],
    [
      'who needs no password at home does with us',
      [router('/ ali'), 'R.r.rule=Host(`a.example`) && ClientIP(`10.0.0.0/8`)'],
      ['s0 a.example/ ali'],
      /ClientIP/,
    ],
    [
      'HTTP without the password',
      [`${router('/ ali')}\n${plain('/')}`],
      ['s0 a.example/ ali'],
      /router p .* asks for a password/,
    ],
    ['HTTP without the guard', [`${router('/ sso')}\n${plain('/')}`], [], /router p/, isSso],
    [
      'a password behind a redirect',
      [plain('/'), plain('/x www-redirect,ali')],
      ['s0 a.example/ serve', 's1 a.example/x ali'],
    ],
    ['a guard behind a redirect', [plain('/'), plain('/x www-redirect,sso')], [], /^s0/, isSso],
    ['a guard of HTTP only', [`${router('/')}\n${plain('/ sso')}`], ['s0 a.example/'], isSso],
    [
      '/x and /x/',
      [router('/'), router('/x ali'), router('/x/ ali')],
      ['s2 a.example/x/ ali'],
      /^s0/,
      /^s1.*belongs to/,
    ],
    [
      'a guard for all names',
      [router('/'), nameless('R.n.priority=99')],
      [],
      /^s0.*\/metrics/,
      isSso,
    ],
    ['one without a priority', [router('/'), nameless()], ['s0 a.example/'], isSso],
    [
      'a guard whose router is misspelt',
      [router('/', 'R.rr.middlewares=ali')],
      [],
      /^s0 router r /,
      /no rule/,
    ],
    [
      'a guard at an unknown entry point',
      [router('/'), router('/x ali', 'R.r.entrypoints=x')],
      [],
      /^s0/,
      /entry point/,
    ],
    [
      'an open router there',
      [router('/'), router('/x', 'R.r.entrypoints=x')],
      ['s0 a.example/'],
      /entry point/,
    ],
  ])
})

t.test('a path has one service', async (t) => {
  check(t, 'traefik', [
    [
      'the older',
      [router('/'), router('/')],
      ['s0 a.example/'],
      /^s1.*a.example\/ belongs to router r of service s0$/,
    ],
    ['the higher', [router('/'), router('/', 'R.r.priority=99')], ['s1 a.example/'], /^s0/],
    [
      'a page before all',
      [router('/x'), router('/', 'R.r.priority=99')],
      ['s1 a.example/'],
      /higher priority/,
    ],
    ['ours in place of theirs', [router('/', 'skep.host=a.example')], []],
    [
      'ours in place of a password',
      [router('/ ali', 'skep.host=a.example')],
      [],
      /by skep.host, and lets everybody in$/,
    ],
    [
      'ours above a guard',
      ['skep.host=a.example', router('/x sso')],
      [],
      /service s0 answers there by skep.host/,
    ],
    [
      'ours says where the certificate comes from',
      ['skep.host=a.example/x\nskep.host.https=local', plain('/')],
      ['s1 a.example/ local serve'],
    ],
  ])
})

t.test('no name leads to a job', async (t) => {
  const { routes, sentences } = read('traefik', [labelsOf(router('/'))], {
    mode: { type: 'global-job' },
  })
  t.same([routes, sentences], [[], ['s0 router r is not served: no name can lead to a job']])
})

t.test('what is beyond the limits has a sentence', async (t) => {
  const many = (count: number, rule: (at: number) => string) =>
    read(
      'traefik',
      Array.from({ length: count }, (_, at) => labelsOf(`R.r.rule=${rule(at)}`)),
    )
  const names = many(limits.hostNamesMax + 1, (at) => `Host(\`n${at}.example\`)`)
  t.equal(names.routes.length, limits.hostNamesMax)
  t.same(names.sentences, ['s1000 router r is not served: the cluster has 1000 host names already'])
  const paths = many(
    limits.claimsPerNameMax + 1,
    (at) => `Host(\`a.example\`) && PathPrefix(\`/${at}/\`)`,
  )
  t.same([paths.routes, paths.sentences.length], [[], limits.claimsPerNameMax + 1])
})

t.test('whom Traefik kept out of a path, no route lets in', async (t) => {
  const paths = ['/', '/a', '/a/', '/ab', '/a/b', '/a/b/', '/c']
  const one = fc.record({
    path: fc.constantFrom(...paths),
    guard: fc.constantFrom('', '', 'ali', 'bo', 'sso'),
    priority: fc.constantFrom(0, 0, 1, 99),
  })
  let served = 0
  const property = fc.property(fc.array(one, { maxLength: 5 }), (routers) => {
    const labels = routers.map(({ path, guard, priority }) =>
      labelsOf(router(`${path} ${guard}`, `R.r.priority=${priority}`)),
    )
    const { routes } = read('traefik', labels)
    const rank = ({ path, priority }: (typeof routers)[number]) => priority || 35 + path.length
    return [...paths, '/a.php'].every((asked) => {
      const matching = routers.filter(({ path }) => asked.startsWith(path))
      const theirs = matching.filter((each) => rank(each) === Math.max(...matching.map(rank)))
      const [ours] = routes
        .filter(({ prefix }) => asked.startsWith(prefix?.text ?? '/'))
        .sort((a, b) => b.path.length - a.path.length)
      if (ours === undefined) return true
      served++
      const user = ours.basicAuth?.users[0]?.split(':')[0]
      return theirs.length > 0 && theirs.every(({ guard }) => guard === '' || guard === user)
    })
  })
  fc.assert(property, { numRuns: 1_000, seed: 18 })
  t.ok(served > 1_000)
})

t.test('no text makes a reader throw', async (t) => {
  const words = [
    'Host',
    'PathPrefix',
    '(',
    ')',
    '`a`',
    '`/`',
    '&&',
    '!',
    ',',
    ';',
    ':',
    '{{',
    '*',
    ' ',
    '"',
    '\ud800',
    '%',
    '/',
    '\u001b',
  ]
  const text = fc.array(fc.constantFrom(...words)).map((parts) => parts.join(''))
  const keys = [
    ...['rule', 'middlewares', 'priority', 'entrypoints'].map(
      (key) => `traefik.http.routers.r.${key}`,
    ),
    ...[
      'traefik.frontend.rule',
      'traefik.http.middlewares.host.stripprefix.prefixes',
      'traefik.port',
    ],
    ...[
      'caddy',
      'caddy.reverse_proxy',
      'caddy.handle',
      'caddy.basicauth.x',
      'caddy.',
      'caddy.import',
    ],
  ]
  const property = fc.property(fc.dictionary(fc.constantFrom(...keys), text), (labels) =>
    (['traefik', 'caddy'] as const).every(
      (proxy) => !/\p{Cc}/u.test(read(proxy, [labels]).sentences.join()),
    ),
  )
  t.equal(fc.check(property, { numRuns: 1_000, seed: 18 }).counterexample, null)
})
