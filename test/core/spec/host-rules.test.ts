// Tests the error messages for invalid `skep.host*` labels.

import t from 'tap'
import type { NetworkId } from '../../../core/base/id.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { findProblems } from '../../../core/spec/validate-service.ts'

function problem(
  labels: ServiceSpec['labels'],
  more: Partial<ServiceSpec> = {},
): string | undefined {
  const task = { container: { image: 'a' }, networks: [], forceUpdate: 0 }
  const mode = { type: 'replicated', replicas: 1 } as const
  return [...findProblems({ name: 'a', labels, mode, task, ...more })][0]?.message
}

t.test('an invalid host name is rejected with the reason', async (t) => {
  t.equal(
    problem({ 'skep.host': 'a.example,https://shop.example' }),
    'label skep.host: "https://shop.example" is not NAME[:PORT][/PATH]: remove https://',
  )
  const cases: readonly (readonly [string, string])[] = [
    ['a.example,', 'the name is missing'],
    ['/api', 'the name is missing'],
    ['a..example', 'a part of the name is empty'],
    ['a.example b.example', 'a name may contain letters, digits and hyphens, but not " "'],
    ['a\u200d.example', 'not U+200D'],
    ['a\n.example', 'not U+000A'],
    ['-a.example', '"-a" begins or ends with a hyphen'],
    ['*', '* is only allowed as the whole first part'],
    ['a.*.example', '* is only allowed as the whole first part'],
    [`${'a'.repeat(64)}.example`, 'has 64 characters, but the limit is 63'],
    [`${'ü'.repeat(60)}.example`, 'has 66 characters, but the limit is 63'],
    [`${'a.'.repeat(126)}bc`, 'the name has 254 characters, but the limit is 253'],
    ['10.0.0.256', '10.0.0.256 is not a valid IPv4 address'],
    ['*.10.0.0.1', 'is not a valid IPv4 address'],
    ['[2001:db8::g]:80', '[2001:db8::g] is not a valid IPv6 address'],
    ['0.0.0.0', 'is not a unicast address'],
    ['a.example:0', 'a number from 1 to 65535, not "0"'],
    ['a.example:65536', 'not "65536"'],
    ['a.example:http', 'not "http"'],
    ['a.example/api/*', 'remove the *'],
    ['a.example/a?b', 'a path cannot contain "?"'],
    ['a.example/100%', 'a path cannot contain "%"'],
    ['a.example/a/%2e%2E/b', 'cannot contain "..", because servers interpret it differently'],
    ['a.example/a%2fb', 'cannot contain "a%2Fb", because servers'],
    [`a.example/${'a'.repeat(255)}`, 'the path has 256 characters, but the limit is 255'],
    ['a.example:80/x,A.example:81/x/', 'a.example/x is listed twice'],
  ]
  for (const [text, words] of cases) t.match(problem({ 'skep.host': text }), words, words)
})

t.test('option labels must have valid values and require a host name', async (t) => {
  const cases: readonly (readonly [string, string, string | undefined])[] = [
    ['https', 'on', '"on" is not one of auto, acme, local, off or secret:NAME'],
    ['https', 'secret:', 'is not one of auto'],
    ['https', 'secret:tls', undefined],
    ['http', 'off', '"off" is neither redirect nor serve'],
    ['strip', 'yes', '"yes" is neither true nor false'],
    ['protocol', 'grpc', '"grpc" is neither http nor h2c nor https'],
    ['nodes', 'berlin', '"berlin" is not a constraint such as node.labels.site==berlin'],
    ['nodes', 'node.site==berlin', "'node.site' is not a node attribute"],
    ['nodes', 'node.labels.site==berlin,node.role==worker', undefined],
    ['htps', 'off', 'did you mean skep.host.http'],
  ]
  for (const [label, value, words] of cases) {
    const said = problem({ 'skep.host': 'a.example', [`skep.host.${label}`]: value })
    if (words === undefined) t.equal(said, undefined, value)
    else t.match(said, words, words)
  }
  t.equal(
    problem({ 'skep.host.https': 'off' }),
    'label skep.host.https: it has no effect without a host name: add skep.host=NAME, or remove this label too',
  )
  t.match(problem({ 'skep.hosts': 'a.example' }), 'did you mean skep.host?')
})

t.test('a host name requires long-running tasks that their node can reach', async (t) => {
  const labels = { 'skep.host': 'a.example' }
  const on = (target: string): Partial<ServiceSpec> => ({
    task: {
      container: { image: 'a' },
      networks: [{ target: target as NetworkId }],
      forceUpdate: 0,
    },
  })
  t.match(problem(labels, { mode: { type: 'global-job' } }), 'cannot be routed to a job')
  t.match(
    problem(labels, on('host')),
    "on network host, because the container uses the node's ports directly",
  )
  t.match(problem(labels, on('none')), 'on network none, because the container is unreachable')
  t.equal(problem(labels, on('bridge')), undefined)
  t.equal(
    problem(labels, { mode: { type: 'global' }, endpoint: { mode: 'dnsrr', ports: [] } }),
    undefined,
  )
})
