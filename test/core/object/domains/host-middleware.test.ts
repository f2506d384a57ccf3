// Tests the syntax of the labels that add guards, headers and other features to a route.

import t from 'tap'
import { hostRoutesOf } from '../../../../core/object/domains/host-labels.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { findProblems } from '../../../../core/spec/validate-service.ts'
import { fc } from '../../../support/fast-check.ts'

function labelsOf(label: string, value: string): Labels {
  return { 'skep.host': 'shop.lan', [`skep.host.${label}`]: value }
}

function problem(labels: Labels, containerLabels: Labels = {}): string | undefined {
  const task = { container: { image: 'a', labels: containerLabels }, networks: [], forceUpdate: 0 }
  const mode = { type: 'replicated', replicas: 1 } as const
  return [...findProblems({ name: 'a', labels, mode, task })][0]?.message
}

function hsts(value: string): object {
  return { responseHeaders: [{ name: 'Strict-Transport-Security', value, isHttpsOnly: true }] }
}

t.test('each label sets its field of the route', async (t) => {
  const attributes = ['Path=/', 'HttpOnly', 'SameSite=Lax']
  const cases: readonly (readonly [string, string, object])[] = [
    ['auth', 'secret:shop_users', { authSecret: 'shop_users' }],
    [
      'allow',
      '10.1.2.3/8, 192.168.0.7\nFD00::1/8,::1 10.0.0.0/8,',
      { allowedNetworks: ['10.0.0.0/8', '192.168.0.7/32', 'fd00::/8', '::1/128'] },
    ],
    [
      'forward-auth',
      'http://sso_auth:9091/verify?rd=https://a@b.lan,c Remote-User, Remote-Groups',
      {
        forwardAuth: {
          url: 'http://sso_auth:9091/verify?rd=https://a@b.lan,c',
          copiedHeaders: ['remote-user', 'remote-groups'],
        },
      },
    ],
    ['forward-auth', 'https://[::1]', { forwardAuth: { url: 'https://[::1]', copiedHeaders: [] } }],
    [
      'request-headers',
      'X-A: b: c, d || X-User:\r\nX-City:Köln\n',
      {
        requestHeaders: [
          { name: 'X-A', value: 'b: c, d' },
          { name: 'X-User', value: '' },
          { name: 'X-City', value: 'K\xc3\xb6ln' },
        ],
      },
    ],
    ['response-headers', 'Server:', { responseHeaders: [{ name: 'Server', value: '' }] }],
    ['hsts', 'true', hsts('max-age=31536000')],
    ['hsts', '0', hsts('max-age=0')],
    ['hsts', '1h30m', hsts('max-age=5400')],
    ['hsts', '2d,preload,includesubdomains', hsts('max-age=172800; includeSubDomains; preload')],
    ['hsts', 'max-age=600; includeSubDomains', hsts('max-age=600; includeSubDomains')],
    ['sticky', 'true', { stickyCookie: { name: 'skep_task', attributes } }],
    [
      'sticky',
      '__Host-a',
      { stickyCookie: { name: '__Host-a', attributes: [...attributes, 'Secure'] } },
    ],
    ['log', 'true', { isLogged: true }],
    ['compress', 'gzip', { isCompressed: true }],
    ...['hsts', 'sticky', 'log', 'compress'].map((label) => [label, 'false', {}] as const),
  ]
  const [plain] = hostRoutesOf({ 'skep.host': 'shop.lan' })
  for (const [label, value, fields] of cases) {
    t.equal(problem(labelsOf(label, value)), undefined)
    t.strictSame(hostRoutesOf(labelsOf(label, value)), [{ ...plain, ...fields }], value)
  }
})

t.test('the HSTS label adds to the other response headers and replaces its own', async (t) => {
  const labels = labelsOf('response-headers', 'X-A: b || strict-transport-security: max-age=1')
  const [route] = hostRoutesOf({ ...labels, 'skep.host.hsts': '5' })
  t.same(
    route?.responseHeaders?.map(({ value }) => value),
    ['b', 'max-age=5'],
  )
})

t.test('an invalid value is rejected with the reason and without its credentials', async (t) => {
  const cases: readonly (readonly [string, string, string])[] = [
    ['auth', 'ann:hunter2', 'must be secret:NAME'],
    ['auth', 'secret:', 'must be secret:NAME'],
    ['auth', '', 'the value is empty'],
    ['allow', '', 'the value is empty'],
    ['forward-auth', '', 'the value is empty'],
    ['allow', ' , ', 'the list has 0 addresses'],
    ['allow', '10.0.0.0/33', '"10.0.0.0/33" is not an IP address or a network'],
    ['allow', 'office.lan', '"office.lan" is not an IP address'],
    ['alow', '10.0.0.1', 'did you mean skep.host.allow?'],
    ['forward-auth', 'auth:9091', 'is not an HTTP or HTTPS URL'],
    ['forward-auth', 'http://auth:0/', 'is not an HTTP or HTTPS URL'],
    ['forward-auth', 'http://1.2.3.999/', 'is not an HTTP or HTTPS URL'],
    ['forward-auth', 'http://ann:hunter2@auth/', 'must not contain a user name or a password'],
    ['forward-auth', 'http://auth/ Content-Length', 'header Content-Length cannot be changed'],
    ['request-headers', 'Authorization Bearer hunter2', 'header 1 is not in the form'],
    ['request-headers', 'X-Key=hunter2', 'is not in the form "Name: value"'],
    ['request-headers', 'X-Key: hunter2\rX-B: c', 'contains a control character'],
    ['request-headers', 'Host: a.lan', 'header Host cannot be changed'],
    ['response-headers', 'Transfer-Encoding:', 'header Transfer-Encoding cannot be changed'],
    ['response-headers', `X-A: ${'é'.repeat(4_000)}`, 'has 8003 bytes, but the limit is 8000'],
    ['response-headers', 'X-A: b||'.repeat(51), '51 headers are listed, but the limit is 50'],
    ['hsts', '-5', 'is not true, false or a duration'],
    ['hsts', '1y 2y', 'is not true, false or a duration'],
    ['sticky', 'a;b', 'is not a cookie name'],
    ['sticky', 'off', 'is not true, false or a cookie name'],
    ['compress', 'br', '"br" is not true, gzip or false'],
  ]
  for (const [label, value, words] of cases) {
    const said = problem(labelsOf(label, value))
    t.match(said, words)
    t.notMatch(said, 'hunter2')
  }
})

t.test('a guard on the container of a service with a host name is rejected', async (t) => {
  const guard = { 'skep.host.allow': '10.0.0.0/8' }
  t.match(problem({ 'skep.host': 'shop.lan' }, guard), /unprotected: .*deploy\.labels/)
  t.equal(problem({ 'skep.host': 'shop.lan', ...guard }, guard), undefined)
})

t.test('every value of a guard label is either rejected or sets the guard', async () => {
  const fields = { auth: 'authSecret', allow: 'allowedNetworks', 'forward-auth': 'forwardAuth' }
  const parts = ['secret:', 'a', 'http://', '10.0.0.1', '/8', ',', ' ', '\n', 'false', '::', '@']
  const values = fc.array(fc.constantFrom(...parts), { maxLength: 4 }).map((all) => all.join(''))
  fc.assert(
    fc.property(fc.constantFrom(...Object.entries(fields)), values, ([label, field], value) => {
      const labels = labelsOf(label, value)
      return problem(labels) !== undefined || field in (hostRoutesOf(labels)[0] ?? {})
    }),
    { numRuns: 1_000 },
  )
})
