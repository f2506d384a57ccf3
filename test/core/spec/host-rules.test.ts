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

t.test('a name that is wrong is refused with the reason', async (t) => {
  t.equal(
    problem({ 'skep.host': 'a.example,https://shop.example' }),
    'label skep.host: "https://shop.example" is not NAME[:PORT][/PATH]: leave https:// out',
  )
  const cases: readonly (readonly [string, string])[] = [
    ['a.example,', 'the name is missing'],
    ['/api', 'the name is missing'],
    ['a..example', 'a part of the name is empty'],
    ['a.example b.example', 'a name has letters, digits and hyphens, not " "'],
    ['a\u200d.example', 'not U+200D'],
    ['a\n.example', 'not U+000A'],
    ['-a.example', '"-a" begins or ends with a hyphen'],
    ['*', '* may only stand for the whole first part'],
    ['a.*.example', '* may only stand for the whole first part'],
    [`${'a'.repeat(64)}.example`, 'has 64 characters, and 63 may be'],
    [`${'ü'.repeat(60)}.example`, 'has 66 characters, and 63 may be'],
    [`${'a.'.repeat(126)}bc`, 'the name has 254 characters, and 253 may be'],
    ['10.0.0.256', '10.0.0.256 is no IPv4 address'],
    ['*.10.0.0.1', 'is no IPv4 address'],
    ['[2001:db8::g]:80', '[2001:db8::g] is no IPv6 address'],
    ['0.0.0.0', 'is no address that a machine can have'],
    ['a.example:0', 'a number from 1 to 65535, not "0"'],
    ['a.example:65536', 'not "65536"'],
    ['a.example:http', 'not "http"'],
    ['a.example/api/*', 'leave * out'],
    ['a.example/a?b', 'a path cannot have "?"'],
    ['a.example/100%', 'a path cannot have "%"'],
    ['a.example/a/%2e%2E/b', '".." means different things to different servers'],
    ['a.example/a%2fb', '"a%2Fb" means different things'],
    [`a.example/${'a'.repeat(255)}`, 'the path has 256 characters, and 255 may be'],
    ['a.example:80/x,A.example:81/x/', 'a.example/x is named twice'],
  ]
  for (const [text, words] of cases) t.match(problem({ 'skep.host': text }), words, words)
})

t.test('the labels below it say what they may, and need a name', async (t) => {
  const cases: readonly (readonly [string, string, string | undefined])[] = [
    ['https', 'on', '"on" is neither auto nor local nor off nor secret:NAME'],
    ['https', 'secret:', 'is neither auto'],
    ['https', 'secret:tls', undefined],
    ['http', 'off', '"off" is neither redirect nor serve'],
    ['strip', 'yes', '"yes" is neither true nor false'],
    ['protocol', 'grpc', '"grpc" is neither http nor h2c nor https'],
    ['nodes', 'berlin', '"berlin" is no constraint, as node.labels.site==berlin is one'],
    ['nodes', 'node.site==berlin', "no node has 'node.site'"],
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
    'label skep.host.https: it says nothing without a name: add skep.host=NAME, or remove this label too',
  )
  t.match(problem({ 'skep.hosts': 'a.example' }), 'did you mean skep.host?')
})

t.test('a name needs tasks that stay, and that their node reaches', async (t) => {
  const labels = { 'skep.host': 'a.example' }
  const on = (target: string): Partial<ServiceSpec> => ({
    task: {
      container: { image: 'a' },
      networks: [{ target: target as NetworkId }],
      forceUpdate: 0,
    },
  })
  t.match(problem(labels, { mode: { type: 'global-job' } }), 'a job ends')
  t.match(problem(labels, on('host')), 'on network host, its ports are those of the node')
  t.match(problem(labels, on('none')), 'on network none, nothing reaches it')
  t.equal(problem(labels, on('bridge')), undefined)
  t.equal(
    problem(labels, { mode: { type: 'global' }, endpoint: { mode: 'dnsrr', ports: [] } }),
    undefined,
  )
})
