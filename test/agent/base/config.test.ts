// Tests the daemon flags that have structured values.

import t from 'tap'
import { parseDaemonConfig } from '../../../agent/base/config.ts'

t.test('--ingress-mark must have exactly one bit set', async (t) => {
  const parse = (value: string): number | undefined =>
    parseDaemonConfig(['--advertise-addr', '10.0.0.1', '--ingress-mark', value]).markBit
  t.equal(parse('0x2000'), 0x2000)
  t.equal(parse('65536'), 65_536)
  for (const value of ['0', '3', '0x3000', '0x100000000', 'bit', '']) {
    t.throws(() => parse(value), { code: 'invalid-argument', message: /ingress-mark: must be/ })
  }
})

t.test('engine labels and generic resources are parsed and validated', async (t) => {
  const parse = (...args: readonly string[]): unknown =>
    parseDaemonConfig(['--advertise-addr', '10.0.0.1', ...args]).traits
  t.same(parse(), { labels: {}, generic: [] })
  t.same(parse('--engine-label', 'a=1', '--engine-label', 'b=2'), {
    labels: { a: '1', b: '2' },
    generic: [],
  })
  t.same(parse('--engine-label', 'site=a=b,edge'), {
    labels: { site: 'a=b', edge: '' },
    generic: [],
  })
  t.same(parse('--node-generic-resource', 'gpu=GPU-a,ssd=3,gpu=GPU-b'), {
    labels: {},
    generic: [
      { type: 'named', kind: 'gpu', value: 'GPU-a' },
      { type: 'named', kind: 'gpu', value: 'GPU-b' },
      { type: 'discrete', kind: 'ssd', value: 3 },
    ],
  })
  for (const [value, why] of [
    ['ssd', /"ssd" for --node-generic-resource: must be a comma-separated list of NAME=VALUE/],
    ['ssd=0', /ssd must be between 1 and 9007199254740991/],
    ['ssd=3,ssd=a', /ssd must have either a count or names, not both/],
    ['gpu=a,gpu=a', /gpu has a duplicate count or name/],
  ] as const) {
    t.throws(() => parse('--node-generic-resource', value), { message: why })
  }
  t.throws(() => parse('--engine-label', '=x'), {
    message: /engine-label: must be a comma-separated list of KEY=VALUE/,
  })
})

t.test("registry flags use dockerd's syntax", async (t) => {
  const parse = (...args: readonly string[]): unknown =>
    parseDaemonConfig(['--advertise-addr', '10.0.0.1', ...args]).registries
  t.same(parse(), { insecure: [], mirrors: [] })
  t.same(parse('--insecure-registry', 'Reg:80,10.1.2.3/8,http://[::1]:5000,fd00::/8'), {
    insecure: ['reg:80', '10.0.0.0/8', '[::1]:5000', 'fd00::/8'],
    mirrors: [],
  })
  t.same(parse('--registry-mirror', 'https://m.example,http://10.0.0.1:5000/hub/'), {
    insecure: [],
    mirrors: ['https://m.example/', 'http://10.0.0.1:5000/hub/'],
  })
  for (const [flag, value, why] of [
    ['insecure-registry', 'a,b/c', /"b\/c" for --insecure-registry: must be HOST, HOST:PORT or a/],
    ['registry-mirror', 'm.example', /"m.example" for --registry-mirror: must be a URL/],
    [
      'registry-mirror',
      'https://a:b@m',
      /"https:\/\/...@m" .* must not contain a user name or password/,
    ],
  ] as const) {
    t.throws(() => parse(`--${flag}`, value), { code: 'invalid-argument', message: why })
  }
})

t.test('--metrics-addr accepts an address with a port, as in dockerd, or a socket', async (t) => {
  const parse = (value: string): unknown =>
    parseDaemonConfig(['--advertise-addr', '10.0.0.1', '--metrics-addr', value]).metricsAddress
  t.same(parse('10.0.0.1:9323'), { host: '10.0.0.1', port: 9323 })
  t.same(parse(':9323'), { host: '0.0.0.0', port: 9323 })
  t.same(parse('localhost:9323'), { host: '127.0.0.1', port: 9323 })
  t.same(parse('[::1]:9323'), { host: '::1', port: 9323 })
  t.equal(parse('unix:///run/metrics.sock'), '/run/metrics.sock')
  for (const [value, why] of [
    ...['', '9323', '10.0.0.1', '::1', 'shop.example:9323', 'http://10.0.0.1:9323'].map(
      (text) => [text, /for --metrics-addr: must be IP:PORT, such as 127.0.0.1:9323/] as const,
    ),
    ['10.0.0.1:0', /port must be 1 to 65535/],
    ['10.0.0.1:2377', /this port is used for connections between nodes/],
    ['unix://metrics.sock', /must be unix:\/\/\/PATH/],
    ['unix:///run/skep//agent.sock', /the API socket uses this path/],
  ] as const) {
    t.throws(() => parse(value), { code: 'invalid-argument', message: why }, value)
  }
})

t.test('the state directory is an absolute path', async (t) => {
  t.equal(parseDaemonConfig(['--state-dir', 'state/']).stateDirectory, `${process.cwd()}/state`)
  t.throws(() => parseDaemonConfig(['--state-dir=']), {
    message: 'invalid argument "" for --state-dir: must name a directory',
  })
})
