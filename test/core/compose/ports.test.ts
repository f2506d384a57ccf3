// Tests how the `ports` of a Compose file become the ports and the label of a service spec.

import t from 'tap'
import { findStackProblems } from '../../../core/compose/check.ts'
import { mergeResolved, readComposeFile } from '../../../core/compose/read.ts'
import { servicePorts } from '../../../core/compose/service/ports.ts'
import { splitPorts } from '../../../core/spec/bound-ports.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'

function read(ports: readonly unknown[], more = {}, rules: 'compose' | 'swarm' = 'compose') {
  const document = { services: { web: { image: 'a', ports, ...more } } }
  return readComposeFile(document, {}, { rules, isUnquoted: () => false })
}

/** Returns the open ports and the label that result from merging one list of ports for each file. */
function published(first: readonly unknown[], ...later: readonly (readonly unknown[])[]) {
  const { file, problems, warnings } = read(first)
  t.same([...problems, ...warnings], [])
  const merged = mergeResolved([file, ...later.map((ports) => read(ports).file)])
  const { open, labels } = splitPorts(servicePorts(merged.services['web'] ?? {}), {})
  return [
    open.map(({ PublishedPort, TargetPort }) => `${PublishedPort}:${TargetPort}`).join(','),
    labels['skep.ports'] ?? '',
  ]
}

t.test('a port with an address is listed in the label and not among the open ports', async (t) => {
  const cases: readonly (readonly [unknown, string])[] = [
    ['127.0.0.1:15432:5432', '127.0.0.1:15432:5432/tcp'],
    ['[::1]:53:53/udp', '[::1]:53:53/udp'],
    ['0:0::1:82:82', '[::1]:82:82/tcp'],
    ['[::ffff:10.0.0.1]:82:82', '10.0.0.1:82:82/tcp'],
    ['0.0.0.0:80:80', '0.0.0.0:80:80/tcp'],
    ['[::]:80:80', '[::]:80:80/tcp'],
    ['127.0.0.1::80', '127.0.0.1::80/tcp'],
    ['127.0.0.1:0:80', '127.0.0.1::80/tcp'],
    ['127.0.0.1:70-71:80-81', '127.0.0.1:70:80/tcp,127.0.0.1:71:81/tcp'],
    ['127.0.0.1:70-79:80', '127.0.0.1:70:80/tcp'],
    [{ host_ip: '::1', target: 80, published: '81', mode: 'host' }, '[::1]:81:80/tcp/host'],
    [{ host_ip: '10.0.0.1', target: 80, published: '' }, '10.0.0.1::80/tcp'],
  ]
  for (const [port, label] of cases) t.same(published([port]), ['', label], JSON.stringify(port))
})

t.test('duplicates are removed, and both wildcard addresses make an ordinary port', async (t) => {
  t.same(published(['80:80', '80:80', { target: 80, published: 80 }]), ['80:80', ''])
  t.same(published(['0.0.0.0:80:80', '[::]:80:80']), ['80:80', ''])
  t.same(published([{ host_ip: '', target: 80, published: 80 }]), ['80:80', ''])
})

t.test('a published range for one target gives each replica one port', async (t) => {
  t.same(published(['9000-9010:80']), ['9000:80', ''])
  const stack = read(['9000-9010:80'], {}, 'swarm').file.services['web']
  t.equal(stack?.ports?.length, 11, "Swarm's rules publish the whole range")
  const { file } = read([{ target: 80, published: '9000-9010' }], { deploy: { replicas: 2 } })
  t.same(
    servicePorts(file.services['web'] ?? {}).map(({ PublishedPort }) => PublishedPort),
    [9000, 9001],
  )
})

t.test('a later file replaces only the ports with which its own ports conflict', async (t) => {
  t.same(published(['80:80'], ['127.0.0.1:80:80']), ['', '127.0.0.1:80:80/tcp'])
  t.same(published(['127.0.0.1:53:53', '[::1]:53:53'], ['81:81']), [
    '81:81',
    '127.0.0.1:53:53/tcp,[::1]:53:53/tcp',
  ])
})

t.test('an address that cannot be honoured is rejected', async (t) => {
  t.match(read([{ host_ip: 'localhost', target: 80 }]).problems[0]?.message, /not an IP address/)
  t.match(read(['[fe80::1]:80:80']).problems[0]?.message, /cannot be bound to fe80::1/)
  const problemOf = (...ports: readonly string[]) =>
    [...findStackProblems({ stack: 's', file: read(ports).file, data: () => '' })][0]?.message
  t.match(problemOf('127.0.0.1:80:80/sctp'), /80\/sctp cannot be bound to an address/)
  t.match(problemOf('80:80', '127.0.0.1:80:81'), /\*:80\/tcp and 127.0.0.1:80\/tcp overlap/)
})

t.test('a huge range is refused with the range, the limit and the host network', async (t) => {
  const problemsOf = (port: string, more = {}): string[] => {
    const file = { ...read(['80:80', port], more).file, rules: 'compose' } as const
    return [...findStackProblems({ stack: 's', file, data: () => '' })].map(
      ({ message }) => message,
    )
  }
  for (const prefix of ['', '10000-20000:', '127.0.0.1:10000-20000:']) {
    t.match(problemsOf(`${prefix}10000-20000/udp`), [
      /^services.web.ports: .* 10002 ports, including the range 10000-20000, but the limit is 1000: .*network_mode: host/,
    ])
  }
  t.same(problemsOf('1001-1999'), [])
  t.same(problemsOf('10000-20000', { network_mode: 'host' }), [])
  const Ports = Array.from({ length: 1_001 }, (_, at) => ({ TargetPort: at + 1 }))
  const TaskTemplate = { ContainerSpec: { Image: 'a' } }
  t.throws(() => parseServiceSpec({ TaskTemplate, EndpointSpec: { Ports } }), /the range 1-1001/)
})
